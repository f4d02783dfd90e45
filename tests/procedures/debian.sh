# shellcheck shell=bash
# Usage: source debian.sh NETWORK_ROOT REPOSITORY
# Makes a host of hosts.py look like a new Debian machine, with stand-ins for sudo, apt and systemctl. The host must have mounts of its
# own, because /etc is replaced, and a /var/lib of its own.
network=$1
repository=$2
declare -A unit_pids

[ "$(readlink /proc/self/ns/mnt)" != "$(readlink /proc/1/ns/mnt)" ] || return 1
authorities=$(cat /etc/ssl/certs/ca-certificates.crt) || return
mount -t tmpfs etc /etc -o mode=755 || return
mkdir -p /etc/ssl/certs
echo "$authorities" >/etc/ssl/certs/ca-certificates.crt
ln -s "$network/hosts" "$network/nsswitch.conf" /etc
printf '%s\n' root:x:0:0::/: loggos:x:101:101::/: prometheus:x:102:102::/: >/etc/passwd
printf '%s\n' root:x:0: loggos:x:101: prometheus:x:102: >/etc/group
export USER=root
set -o pipefail

# The shell is root's already.
sudo() {
  if [ "$1" = -u ]; then
    setpriv --reuid "${2#\#}" --regid "${2#\#}" --clear-groups "${@:3}"
  else
    "$@"
  fi
}

apt() {
  case "$*" in
    'install ./loggos_*.deb')
      # The config file is that of packaging/debian/build.
      mkdir /etc/loggos
      loggos generate config | sed 's|^#data-dir = .*|data-dir = "/var/lib/loggos"|' >/etc/loggos/loggos.toml
      ;;
    'install prometheus') mkdir /etc/prometheus ;;
    *) return 1 ;;
  esac
}

# Becomes a unit's process: the command, as the user of the unit's name, with that user's state directory.
become() {
  local unit=$1
  shift
  install -d -m 750 -o "$unit" -g "$unit" "/var/lib/$unit"
  cd / || return
  exec setpriv --reuid "$unit" --regid "$unit" --clear-groups "$@" </dev/null >>"$network/$(uname -n)-$unit.log" 2>&1
}

run_loggos() {
  local command
  read -ra command < <(sed -n 's|^ExecStart=/usr/bin/||p' "$repository/packaging/debian/loggos.service")

  set -a
  # shellcheck source=/dev/null
  source "$(sed -n 's/^EnvironmentFile=//p' /etc/systemd/system/loggos.service.d/*.conf)"
  become loggos "${command[@]}"
}

run_prometheus() {
  become prometheus prometheus --config.file /etc/prometheus/prometheus.yml --storage.tsdb.path /var/lib/prometheus
}

systemctl() {
  local unit=${*: -1}
  case $1 in
    daemon-reload) ;;
    enable | start | restart)
      "run_$unit" &
      unit_pids[$unit]=$!
      ;;
    stop) kill "${unit_pids[$unit]}" && wait "${unit_pids[$unit]}" ;;
    *) return 1 ;;
  esac
}
