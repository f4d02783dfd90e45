# Reads `cargo test -- --show-output`. Prints it without the output of tests that passed, repeats why tests failed or were
# skipped, and ends with the totals. A skipped test is one that passed and said "skipped: …".
/^successes:$/ { section = "passed" }
/^failures:$/ { section = "failed"; excerpt = 0 }
/^---- .* stdout ----$/ { test = $2; counted = 0; excerpt = (section == "failed") ? 60 : 0 }
/^test result:/ { section = ""; passed += $4; failed += $6 }
/^make .* failed/ { broken = 1 }
section == "passed" && /^skipped: / && !counted++ { skipped++; reasons = reasons test " " $0 "\n" }
excerpt-- > 0 { reasons = reasons substr($0, 1, 600) "\n" }
section != "passed" { print; fflush() }
END {
  passed -= skipped
  if (broken && !failed) failed = 1
  printf "%s%d passed, %d failed, %d skipped\n", reasons, passed, failed, skipped
  exit (failed > 0)
}
