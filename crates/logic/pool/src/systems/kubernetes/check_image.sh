# Runs in the user's image before the job's script. `states.rs` explains the exit statuses.
trap 'exit 143' TERM
./muster --version > /dev/null || case $? in 127) exit 84 ;; *) exit 85 ;; esac
echo started > /dev/termination-log
[ -w "${HOME-}" ] || export HOME="$PWD"
export MUSTER_SCRATCH="${MUSTER_SCRATCH:-$PWD}" MUSTER_STATE="$PWD/state"
