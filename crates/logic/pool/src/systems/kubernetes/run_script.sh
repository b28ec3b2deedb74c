# A stopped pod must exit with an error. If it succeeds, Kubernetes may drop the reason for an eviction.
/bin/sh ./script &
trap 'kill $!; wait $!; exit 143' TERM INT QUIT
wait $!
