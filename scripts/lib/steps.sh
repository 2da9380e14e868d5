# How the steps of `scripts/test` run: selected by name, timed, and some in the background.
#
# A failed step stops only the steps that need it. The script that sources this file defines
# `needs_of STEP`, which prints the names of the steps that STEP needs. It ends with `summary`.
# shellcheck shell=bash

# Parts of the names of the steps to run. If it is empty, all run.
selected=()
# The command that runs a step again, without the name of the step.
again=scripts/test
job=
notes=$(mktemp -d)
# The `tee` of the last step may create its file again while the folder is removed.
trap 'end_background; rm -rf "$notes" 2>/dev/null || true' EXIT
# Some programs turn Ctrl-C into an exit code. Without this trap, the next step would then begin.
trap 'exit 130' INT
# A line of `failed` or `not-run` has the name of a step, a tab, and a text for the summary.
touch "$notes"/{steps,output,skipped,failed,not-run}
# Each skipped test appends a line to this file: the reason, a tab, and its name.
export CONCOORD_TEST_SKIPPED="$notes/skipped"

is_selected() {
    ((!${#selected[@]})) || grep -qF -- "$(printf '%s\n' "${selected[@]}")" <<<"$1"
}

step() {
    local name=$1 start=$EPOCHSECONDS needed
    shift
    is_selected "$name" || return 0
    # Show the output of the background early.
    if [[ -n $job ]] && ! kill -0 "$job" 2>/dev/null; then
        await_background
    fi
    for needed in $(needs_of "$name"); do
        if has_failed "$needed"; then
            printf '%s\tneeds %s\n' "$name" "$needed" >>"$notes/not-run"
            return 0
        fi
    done
    printf '\n== %s: %s\n' "$name" "$*"
    # A pipeline would also wait for processes that a test has left behind.
    "$@" > >(tee -a "$notes/output") || {
        sleep 0.2 # for the last output of tee
        record_failure "$name" "$again $name"
    }
    printf '%5d s  %s%s\n' $((EPOCHSECONDS - start)) "$name" "${remark-}" >>"$notes/steps"
}

# A step that did not run for lack of another step also counts as failed.
has_failed() {
    grep -q -- "^$1"$'\t' "$notes"/{failed,not-run}
}

count_failures() {
    cat "$notes"/{failed,not-run} | wc -l
}

record_failure() {
    printf '\n%s failed; again with: %s\n' "$1" "$2" >&2
    printf '%s\t%s\n' "$1" "$2" >>"$notes/failed"
}

skip() {
    if is_selected "$1"; then
        printf '%s\t%s\n' "$2" "$1" >>"$notes/skipped"
    fi
}

# Runs a function beside the following steps. Its output appears when it has ended.
in_background() {
    job_name=$1
    # With job control it gets its own process group, which can be ended as a whole.
    set -m
    (
        set +m
        job= remark=' (in the background)'
        "$1"
    ) </dev/null &>"$notes/background" &
    job=$!
    set +m
}

await_background() {
    [[ -n $job ]] || return 0
    local status=0
    wait "$job" || status=$?
    job=
    cat "$notes/background"
    # Steps record their own failures. This status is that of a command between the steps.
    ((status == 0)) || record_failure "$job_name" "$again${selected[*]:+ ${selected[*]}}"
}

end_background() {
    [[ -n $job ]] || return 0
    if [[ $job_name == install ]]; then
        # A killed dpkg would leave packages half installed.
        echo 'waiting for the installation to end' >&2
        wait "$job" || true
    else
        kill -- "-$job" 2>/dev/null || true
    fi
}

summary() {
    if [[ ! -s $notes/steps && ! -s $notes/skipped && ! -s $notes/failed ]]; then
        echo "no step matches: $again ${selected[*]}" >&2
        exit 2
    fi
    local slowest
    slowest=$(sed -nE -e 's/^test (.*) \.\.\. ok <([0-9]+)\.[0-9]+s>$/\2 \1/p' \
        -e 's/^([0-9]+)\.[0-9]+s call +(.*\/)?([^/]+\.py::[^@]*).*/\1 \3/p' "$notes/output" |
        sort -rn | awk 'NR <= 20 { printf "%5d s  %s\n", $1, $2 }')
    [[ -z $slowest ]] || printf '\nThe slowest tests:\n%s\n' "$slowest"
    printf '\nThe steps:\n%s\n%5d s  in total\n' "$(<"$notes/steps")" $SECONDS
    if [[ -s $notes/skipped ]]; then
        printf '\nSkipped:\n'
        sort -u "$notes/skipped" |
            awk -F '\t' '$1 != reason { reason = $1; print "  " $1 } { print "      " $2 }'
    fi
    if [[ -s $notes/not-run ]]; then
        printf '\nNot run:\n'
        print_table "$notes/not-run"
    fi
    if [[ -s $notes/failed ]]; then
        printf '\nFailed, each with the command that repeats it:\n'
        print_table "$notes/failed"
        print_failed_tests
        exit 1
    fi
    if [[ -n ${CI-} ]] && ((EUID == 0)) && hash apt-get 2>/dev/null &&
        grep -q '^needs ' "$notes/skipped"; then
        printf '\nIn CI, as root on Debian, each test must get what it needs.\n' >&2
        exit 1
    fi
    printf '\nAll good.\n'
}

# The names come last, because the log of a CI system may show only its end.
print_failed_tests() {
    local tests
    tests=$(sed -nE -e 's/^test (.*) \.\.\. FAILED.*/\1/p' \
        -e 's/^(FAILED|ERROR) ([^ :]+\.py.*)/\2/p' "$notes/output" | cut -c -300 | sed 's/^/  /')
    [[ -z $tests ]] || printf '\nThe tests that failed:\n%s\n' "$tests"
}

print_table() {
    awk -F '\t' '{ printf "  %-20s %s\n", $1, $2 }' "$1"
}
