#!/bin/sh
# Profiles the router, and writes the result to deploy/router.profdata, which release.sh uses to optimise the binary.
# An instrumented build serves chats for a minute, with and without a tokenizer, streamed and not streamed.
#
#   [LLVM_PROFDATA=PROGRAM] deploy/profile.sh [--out target/profile]
set -eu

top=$(cd "$(dirname "$0")/.." && pwd)
out=$top/target/profile
while [ $# -gt 0 ]; do
    case $1 in
    --out) mkdir -p "$2" && out=$(cd "$2" && pwd) && shift 2 ;;
    *) echo "profile.sh: unknown argument '$1': expected --out FOLDER" >&2 && exit 64 ;;
    esac
done
cd "$top"
# It has to be of the LLVM that `rustc -vV` names.
merge=${LLVM_PROFDATA:-$(rustc --print target-libdir)/../bin/llvm-profdata}
[ -x "$merge" ] || rustup component add llvm-tools

PROFILE_INTO=$out/counts "$top/deploy/release.sh" --out "$out"
rm -rf "$out/counts" "$out/load"
mkdir -p "$out/load"
cd "$out/load"
trap 'kill $started 2>/dev/null || true' EXIT
started=

# A message with this role, and the manual's text from this byte on.
message() {
    text=$(cat "$top"/docs/*.md | tail -c +"$2" | head -c 2500 | tr -cd 'A-Za-z0-9 .,|' | sed 's/|/\\"/g')
    printf '{"role":"%s","content":"%s"}' "$1" "$text"
}

model=$top/weft/assets/sim-8b
endpoints=
for n in 1 2 3 4; do
    "$out/release/weft" engine-sim --set "endpoint=\"engine-$n\"" --set "addr=\"127.0.9.$n:8000\"" \
        --set "model_folder=\"$model\"" --set pace.speed=100 >"engine-$n.log" 2>&1 &
    started="$started $!"
    endpoints="$endpoints{id=\"engine-$n\",url=\"http://127.0.9.$n:8000\",models=[\"sim-8b\"]},"
done
# Engines that do not listen yet would get no requests for a while.
for n in 1 2 3 4; do
    curl -sS --retry 60 --retry-delay 1 --retry-all-errors -o /dev/null "http://127.0.9.$n:8000/health" 2>/dev/null
done
for policy in approximate weft; do
    [ $policy = approximate ] && models= || models="{name=\"sim-8b\",folder=\"$model\"}"
    printf '%s\n' 'http="127.0.9.9:8080"' 'admin="127.0.9.9:7421"' "policy=\"$policy\"" "models=[$models]" "endpoints=[$endpoints]" >router.toml
    # On one core, the router has one thread, and uses tokio's single-threaded scheduler.
    [ $policy = approximate ] && cores='taskset -c 0' || cores=
    $cores "$out/release/weft" router --config router.toml >"$policy.log" 2>&1 &
    router=$!
    started="$started $router"
    url=http://127.0.9.9:8080
    curl -sS --retry 60 --retry-delay 1 --retry-all-errors -o /dev/null $url/v1/models
    "$out/release/weft" bench trace --url $url --api chat --loop closed --speed 10000 --length-scale 0.3 --requests 1000
    # The turns of a chat.
    messages=$(message system 0)
    for turn in 1 2 3 4 5 6 7 8; do
        messages=$messages,$(message user "${turn}0000")
        printf '{"model":"sim-8b","max_tokens":16,"messages":[%s]}' "$messages" >chat.json
        messages=$messages,$(message assistant "${turn}5000")
        curl -sSf --no-progress-meter -Z --parallel-max 16 -H 'content-type: application/json' -d @chat.json "$url/v1/chat/completions#[1-500]" >/dev/null
    done
    # The counts are written when the process exits.
    kill $router
    wait $router
done

"$merge" merge --sparse -o "$top/deploy/router.profdata" "$out/counts"
ls -l "$top/deploy/router.profdata"
