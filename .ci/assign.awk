# Reads `.ci/groups`, and then the list of a test program. Prints the group and the name of each test.

FNR == NR && $1 !~ /^#/ && $2 == program {
  groups[++count] = $1
  patterns[count] = $3
  gsub(/\*/, ".*", $3)
  expressions[count] = "^" $3 "$"
}

FNR != NR && sub(/: test$/, "") {
  line = 1
  while (line <= count && $0 !~ expressions[line]) line++
  is_used[line] = 1
  print (line <= count ? groups[line] : "first"), $0
}

END {
  for (line = 1; line <= count; line++) {
    if (!is_used[line]) {
      print "error: " patterns[line] " in .ci/groups matches no test; correct or remove this line" >"/dev/stderr"
      exit 1
    }
  }
}
