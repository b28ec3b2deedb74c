# The body of every program of the step model: PROGRAM OUTPUT WORD FILE...
# The program sets $version, $declared (a further input) and $saves (whether it has checkpoints).
output=$1 word=$2
shift 2
log() { echo "$1 $output" >> "$CONTROL/ledger"; }
fail() { log "$1"; exit 1; }
save() { [ "$saves" = false ] || echo "$text" > "$output.chk"; }

log started
if [ "$saves" = true ] && [ -s "$output.chk" ]; then
    # Like a simulation, the program trusts its checkpoint and ignores its inputs.
    read -r text < "$output.chk"
    log continued
else
    text=$(cat $declared "$@") || fail failed
    text=$(echo "($version $LEVEL $word" $text")")
fi
echo partial > "$output"

# Only the first attempt stops at a gate. When it is told to stop, it is slow to do so, and then
# overwrites the files of any attempt that has not waited for it.
if [ -e "$CONTROL/gate-$output" ] && mv "$CONTROL/gate-$output" "$CONTROL/closed"; then
    trap 'sleep 0.1; save; echo damaged > "$output"; fail stopped' TERM
    save
    echo $$ > "$CONTROL/held"
    while [ -e "$CONTROL/closed" ]; do sleep 0.02; done
fi

case $text in *bad*) fail failed ;; esac
[ ! -e "$CONTROL/broken-$output" ] || fail failed
echo "$text" > "$output"
log succeeded
