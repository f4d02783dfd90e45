# Reads tests/targets, then lines "BINARY NAME", and prints each with its target in front.
# With portable=1 it leaves out the tests that need Linux.
# With check=1 it prints the targets' sizes instead, and fails unless they and `ignored` add up to `whole`.
function fail(message) { print "tests/targets: " message >"/dev/stderr"; failed = 1 }

NR == FNR {
  if (/^#/ || !NF) next
  if (NF == 3 && $1 == "linux") { marks++; linux_binaries[marks] = $2; linux_patterns[marks] = $3; next }
  if (NF != 3 || $1 !~ /^test(-system|-peers|-root)?$/) fail("not a rule: " $0)
  rules++; targets[rules] = $1; binaries[rules] = $2; patterns[rules] = $3
  next
}
{
  for (rule = 1; rule <= rules; rule++) if ((binaries[rule] == "*" || binaries[rule] == $1) && $2 ~ patterns[rule]) break
  if (rule > rules) { fail("no rule matches " $0); next }
  # The runners select by name alone.
  if ($2 in target_of && target_of[$2] != targets[rule]) fail("two tests named " $2 " are in different targets")
  target_of[$2] = targets[rule]; used[rule]++; size[targets[rule]]++
  for (mark = 1; mark <= marks; mark++) if (linux_binaries[mark] == $1 && $2 ~ linux_patterns[mark]) break
  if (mark <= marks) marked[mark]++
  if (!check && !(portable && mark <= marks)) print targets[rule], $0
}
END {
  if (!check) exit failed
  for (rule = 1; rule <= rules; rule++) if (!used[rule]) fail("no test is left for: " targets[rule] " " binaries[rule] " " patterns[rule])
  for (mark = 1; mark <= marks; mark++) if (!marked[mark]) fail("no test is left for: linux " linux_binaries[mark] " " linux_patterns[mark])
  split("test test-system test-peers test-root", order)
  for (at = 1; at in order; at++) { printf "%d in %s + ", size[order[at]], order[at]; sum += size[order[at]] }
  printf "%d in the long runs = %d tests\n", ignored, sum + ignored
  if (sum + ignored != whole) fail("the whole list has " whole " tests")
  exit failed
}
