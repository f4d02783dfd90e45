package main

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"sort"
	"strings"
	"time"

	"github.com/go-zookeeper/zk"
)

// zooKeeper is a round with go-zookeeper: nodes, versions, ACLs, multis, watches, ephemerals, locks and sessions, as
// its users call them; then it holds a lock and an ephemeral node while the ensemble may lose its leader, until its
// standard input ends.
//
//	interop zk HOSTS
func zooKeeper(hosts string) {
	log.SetFlags(0)
	one, events := dial(hosts)
	two, _ := dial(hosts)
	root := fmt.Sprintf("/go-%d", time.Now().UnixNano())
	open := zk.WorldACL(zk.PermAll)

	made, err := one.Create(root, []byte("hello"), 0, open)
	check(err, made == root)
	data, stat, err := fresh(two, root).Get(root)
	check(err, string(data) == "hello", stat.Version == 0, stat.DataLength == 5)
	stat, err = two.Set(root, []byte("world"), 0)
	check(err, stat.Version == 1)
	_, err = two.Set(root, nil, 0)
	refused(err, zk.ErrBadVersion)
	_, err = one.Create(root, nil, 0, open)
	refused(err, zk.ErrNodeExists)
	_, _, err = one.Get(root + "/none")
	refused(err, zk.ErrNoNode)
	exists, _, err := one.Exists(root + "/none")
	check(err, !exists)

	for range 3 {
		_, err = one.Create(root+"/n-", nil, zk.FlagSequence, open)
		check(err)
	}
	names, stat, err := fresh(two, root).Children(root)
	sort.Strings(names)
	check(err, strings.Join(names, " ") == "n-0000000000 n-0000000001 n-0000000002", stat.NumChildren == 3)
	refused(one.Delete(root, -1), zk.ErrNotEmpty)
	_, err = one.CreateContainer(root+"/container", nil, zk.FlagTTL, open)
	refused(err, zk.ErrInvalidFlags)
	_, err = one.CreateTTL(root+"/ttl", nil, zk.FlagTTL, open, time.Hour)
	check(err)

	multi, err := one.Multi(
		&zk.CreateRequest{Path: root + "/m", Data: []byte("m"), Acl: open},
		&zk.SetDataRequest{Path: root + "/m", Data: []byte("mm"), Version: 0},
		&zk.CheckVersionRequest{Path: root, Version: 1},
		&zk.DeleteRequest{Path: root + "/n-0000000000", Version: -1},
	)
	check(err, len(multi) == 4, multi[0].String == root+"/m", multi[1].Stat.Version == 1)
	_, err = one.Multi(&zk.DeleteRequest{Path: root + "/m", Version: -1},
		&zk.CheckVersionRequest{Path: root, Version: 7})
	refused(err, zk.ErrBadVersion)
	exists, _, err = one.Exists(root + "/m")
	check(err, exists)

	_, _, changed, err := one.GetW(root)
	check(err)
	_, _, listed, err := one.ChildrenW(root)
	check(err)
	_, _, appeared, err := one.ExistsW(root + "/late")
	check(err)
	_, err = two.Set(root, []byte("again"), -1)
	check(err)
	_, err = two.Create(root+"/late", nil, zk.FlagEphemeral, open)
	check(err)
	happened(changed, zk.EventNodeDataChanged)
	happened(listed, zk.EventNodeChildrenChanged)
	happened(appeared, zk.EventNodeCreated)
	_, _, gone, err := one.ExistsW(root + "/late")
	check(err)
	two.Close()
	happened(gone, zk.EventNodeDeleted)

	check(one.AddAuth("digest", []byte("me:secret")))
	_, err = one.Create(root+"/mine", []byte("x"), 0, zk.DigestACL(zk.PermAll, "me", "secret"))
	check(err)
	three, _ := dial(hosts)
	_, _, err = fresh(three, root).Get(root + "/mine")
	refused(err, zk.ErrNoAuth)
	acl, _, err := one.GetACL(root + "/mine")
	check(err, len(acl) == 1, acl[0].Scheme == "digest")
	synced, err := three.Sync(root)
	check(err, synced == root)
	text, _, err := three.Get("/zookeeper/config")
	check(err, bytes.Count(text, []byte(":participant;")) >= 3)
	_, err = three.IncrementalReconfig(nil, []string{"1"}, -1)
	refused(err, zk.ErrReconfigDisabled)

	lock := zk.NewLock(one, root+"/lock", open)
	check(lock.Lock())
	session := one.SessionID()
	_, err = one.Create(root+"/held", nil, zk.FlagEphemeral, open)
	check(err)
	acquired := make(chan error, 1)
	other := zk.NewLock(three, root+"/lock", open)
	go func() { acquired <- other.Lock() }()
	fmt.Println("held")
	_, _ = io.Copy(io.Discard, os.Stdin)

	// Whatever happened to the ensemble, the session is the same, and so is the lock.
	stat = nil
	for stat == nil {
		if _, stat, err = one.Get(root + "/held"); err != nil && !errors.Is(err, zk.ErrConnectionClosed) {
			check(err)
		}
	}
	check(nil, one.SessionID() == session, stat.EphemeralOwner == session)
	for len(events) > 0 {
		event := <-events
		check(nil, event.State != zk.StateExpired)
	}
	select {
	case err = <-acquired:
		log.Fatalf("the lock went to another one: %v", err)
	default:
	}
	check(lock.Unlock())
	check(<-acquired)
	check(other.Unlock())
	one.Close()
	three.Close()
	fmt.Println("go: ok")
}

func dial(hosts string) (*zk.Conn, <-chan zk.Event) {
	conn, events, err := zk.Connect(strings.Split(hosts, ","), 10*time.Second, zk.WithLogInfo(false))
	check(err)
	for event := range events {
		if event.State == zk.StateHasSession {
			return conn, events
		}
	}
	log.Fatal("no session")
	return nil, nil
}

// The same connection, which sees now what others have written through another server.
func fresh(conn *zk.Conn, path string) *zk.Conn {
	_, err := conn.Sync(path)
	check(err)
	return conn
}

func happened(events <-chan zk.Event, expected zk.EventType) {
	select {
	case event := <-events:
		check(event.Err, event.Type == expected)
	case <-time.After(30 * time.Second):
		log.Fatalf("no event %v", expected)
	}
}

func refused(err, expected error) {
	if !errors.Is(err, expected) {
		log.Panicf("%v instead of %v", err, expected)
	}
}

func check(err error, facts ...bool) {
	if err != nil {
		log.Panic(err)
	}
	for at, fact := range facts {
		if !fact {
			log.Panicf("fact %d does not hold", at)
		}
	}
}
