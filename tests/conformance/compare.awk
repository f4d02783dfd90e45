# Compares the results of a run (the second file) with the expected failures (the first). A test's last result counts.
# `pattern` is what selected the tests, and is empty for a whole run.
function report(what, test) {
  print what ": " test
  wrong++
}

NR == FNR {
  if ($0 ~ /^ /) expected[$1] = $2 == "sometimes" ? "sometimes" : "always"
  if (/^# Skipped in a whole run:/) skips = $NF
  next
}
$1 == "ok" && result[$2] == "FAIL" { print "passed only alone: " $2 }
$1 ~ /^(ok|FAIL|skip)$/ { result[$2] = $1 }
$1 == "FAIL" && /a server panicked/ { report("panic", $2) }

END {
  for (test in result) {
    count[test in expected && expected[test] == "sometimes" ? "sometimes" : result[test]]++
    if (!(test in expected)) {
      if (result[test] == "FAIL") report("unexpected failure", test)
    } else if (result[test] != "FAIL" && expected[test] == "always") {
      report(result[test] == "ok" ? "unexpected pass" : "unexpected skip", test)
    }
  }
  for (test in expected) if (pattern == "" && !(test in result)) report("listed but not run", test)
  if (pattern == "" && count["skip"] != skips) report("another number of skips than listed", count["skip"])
  printf "%d passed, %d failed, %d depend on timing, %d skipped; %d unexpected\n", count["ok"], count["FAIL"], count["sometimes"], count["skip"], wrong
  exit wrong || !(count["ok"] + count["FAIL"] + count["sometimes"])
}
