# Times the phases of a script. Source it.

# Prints the row of a report for the phase $1, with the result $2 and the duration of $3 seconds.
report_row() {
  printf '%-26s %-6s %3d min %02d s\n' "$1" "$2" $(($3 / 60)) $(($3 % 60))
}

# Runs the command $2... as the phase $1, and appends its row to the file $report. Sets `phase_status` to its exit status
# and `phase_seconds` to its duration.
#
# Do not call it in a condition or before `||`: the shell would then ignore the errors inside a function that it runs.
try_phase() {
  local name=$1 start=$SECONDS result=passed
  shift
  echo "+ $name"
  set +e
  (
    set -e
    "$@"
  )
  phase_status=$?
  set -e
  phase_seconds=$((SECONDS - start))
  [ "$phase_status" -eq 0 ] || result=FAILED
  report_row "$name" "$result" "$phase_seconds" >>"$report"
}

# Like `try_phase`, but exits if the command fails.
phase() {
  try_phase "$@"
  [ "$phase_status" -eq 0 ] || exit "$phase_status"
}
