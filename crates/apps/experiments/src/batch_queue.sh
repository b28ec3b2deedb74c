# A batch system for `muster sim validate`, in which every job waits for the same time.
# A job's number is its process ID, and the directory `jobs` has a file for each job.
cd "$(dirname "$0")" || exit
mkdir -p jobs
case $1 in
submit) # SECONDS SCRIPT
    setsid sh -c 'sleep "$0"; sh "$1"; rm -f "jobs/$$"' "$2" "$3" < /dev/null > /dev/null 2>&1 &
    : > "jobs/$!"
    echo "$!"
    ;;
list) ls jobs ;;
cancel) rm "jobs/$2" && kill -TERM "-$2" ;;
clear) for job in jobs/*; do [ ! -e "$job" ] || sh "$0" cancel "${job#jobs/}"; done ;;
esac
