# Runs "$muster_prolog" in bash. A command that fails calls muster_failed; a false test does not.
# Any sh must be able to parse this.
muster_is_test() {
  case ${1%% *} in '[' | '[[' | '(('* | '!' | test | command | type | which | hash | grep) return 0 ;; esac
  return 1
}
# bash does not trap the failure of `a` in `a && b`, so each command looks at the one before.
muster_before() {
  if [ "$3" -gt 1 ] || [ "$BASH_SUBSHELL" -gt 0 ]; then
    muster_inner=$2
    return 0
  fi
  # The trap of a failed function comes with the function's last command.
  if [ "$1" -ne 0 ] && [ "$2" = "$muster_inner" ]; then return 0; fi
  if [ "$2" != "$muster_last" ]; then muster_inner=; fi
  if [ "$1" -ne 0 ] && [ -n "$muster_last" ] && ! muster_is_test "$muster_last"; then
    case $muster_checked in *"$muster_last &&"*) muster_failed "$muster_last" "$1" ;; esac
  fi
  muster_last=$2
}
# Files that the prolog sources may have commands that fail without harm, also as their last.
muster_error() {
  if [ "$2" -gt 1 ]; then return 0; fi
  case ${muster_last%% *} in . | source) if muster_is_test "$3"; then return 0; fi ;; esac
  muster_failed "$muster_last" "$1"
}
# Whether nothing handles the failure of the command $1, which the file $2 has on the line $3.
muster_is_unguarded() {
  case $muster_checked in *"\$($1 "* | *"\$($1)"*) return 0 ;; *"$muster_last"*) ;; *) return 1 ;; esac
  case $muster_prolog in *"$muster_last ||"* | *"if $muster_last"*) return 1 ;; esac
  if [ "$2" != "$0" ] && [ -f "$2" ]; then
    local lines
    mapfile -t -s $(($3 - 1)) -n 1 lines < "$2"
    local guard='\|\||[2&]>|\\$|(^|[[:space:];])(if|elif|while|until|!) '
    [[ ! ${lines[0]} =~ $guard ]]
  else
    local start=$'(^|\n|[{|&] |then |else |do )' end='([[:space:]]|$)'
    [[ $muster_checked =~ $start"$1"$end ]]
  fi
}
# Its status is lost in a pipeline, in `eval "$(a)"`, and before the end of a function or file.
command_not_found_handle() {
  echo "$1: command not found" >&2
  if muster_is_unguarded "$1" "${BASH_SOURCE[1]-}" "${BASH_LINENO[0]}"; then
    (muster_failed "$*" 127)
    kill -USR1 $$
  fi
  return 127
}
muster_last= muster_inner=
trap 'muster_failed "$muster_last" 127' USR1
trap 'muster_error $? ${#BASH_SOURCE[@]} "$muster_inner"' ERR
set -o functrace
trap 'muster_before $? "$BASH_COMMAND" ${#BASH_SOURCE[@]}' DEBUG
eval "$muster_prolog
:"
trap - DEBUG ERR USR1
set +o functrace
unset -f command_not_found_handle
