# Runs a command once on each node of this Slurm job, with all that the job has there.
# $0 is srun, $1 is the number of nodes, and the command follows.
nodes=$1
shift
# These would make srun divide the nodes among the tasks of the job.
layout='[A-Z]+_PER_(TASK|GPU)|NTASKS[A-Z_]*|(CPU|GPU|TRES)_BIND[A-Z_]*|GPUS(_PER_[A-Z]+)?|GRES|NPROCS|DISTRIBUTION|EXACT|EXCLUSIVE|HINT'
for name in $(env | grep -aoE "^(SLURM|SRUN)_($layout)=" | grep -v MEM_PER | tr -d =); do unset "$name"; done
# The step outlasts a node that fails.
options='--ntasks-per-node=1 --cpu-bind=none --overlap --mpi=none --no-kill --kill-on-bad-exit=0 --wait=0 --export=ALL'
# A step gets all GPUs only if it asks for them. Each group is GPUS/HOSTS.
groups=$(timeout 20 "${0%srun}scontrol" --details show job "$SLURM_JOB_ID" 2> /dev/null | awk -v job="JobId=$SLURM_JOB_ID" '
  /^JobId=/ { is_own = $1 == job }
  is_own && /^ +Nodes=.* GRES=/ {
    gpus = 0
    entries = $NF
    sub(/^GRES=/, "", entries)
    gsub(/\([^)]*\)/, "", entries)
    for (count = split(entries, entry, ","); count > 0; count--)
      if (entry[count] ~ /^gpu:/) { last = split(entry[count], part, ":"); gpus += part[last] }
    hosts[gpus] = hosts[gpus] "," substr($1, 7)
  }
  END { for (gpus in hosts) print gpus "/" substr(hosts[gpus], 2) }')
set -f
case $groups in
  */*/*) ;;
  *)
    gpus=${groups:-${SLURM_GPUS_ON_NODE:-0}}
    [ "${gpus%/*}" = 0 ] || options="$options --gres=gpu:${gpus%/*}"
    exec "$0" --nodes="$nodes" --ntasks="$nodes" $options "$@"
    ;;
esac
# With different numbers of GPUs, each node needs its own step. Slurm refuses --gres there.
number=0 steps=
for group in $groups; do
  gpus=--gpus=${group%/*}
  [ "$gpus" != --gpus=0 ] || gpus=--gres=none
  for host in $("${0%srun}scontrol" show hostnames "${group#*/}"); do
    "$0" --nodelist="$host" --nodes=1 --ntasks=1 $options "$gpus" env SLURM_NODEID="$number" "$@" &
    number=$((number + 1)) steps="$steps $!"
  done
done
trap 'kill $steps; wait' TERM
wait
