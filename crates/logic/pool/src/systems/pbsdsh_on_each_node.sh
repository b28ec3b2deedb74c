# Runs this script again on each node. The working directory is the job's directory.
if [ $# = 0 ]; then
  waits=0
  trap 'waits=600' TERM
  pbsdsh -- /bin/sh "$PWD/script" --node
  status=$?
  # On SIGTERM, pbsdsh signals the workers and exits. PBS kills them as soon as this script ends,
  # so wait while their tasks save checkpoints.
  for node in node.*; do
    while [ "$waits" -gt 0 ] && [ -e "$node/running" ]; do sleep 1; waits=$((waits - 1)); done
  done
  exit "$status"
fi
# With `mpiprocs`, pbsdsh starts the script several times on a node.
[ "$1" = --login ] || mkdir "node.$PBS_NODENUM" 2> /dev/null || exit 0
: > "node.$PBS_NODENUM/running"
