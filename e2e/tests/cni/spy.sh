#!/bin/sh
# Stands before Debian's CNI plugin of the same name. It records each call, and runs the shell code in the files
# `before-NAME-COMMAND` and `after-NAME-COMMAND` beside it.
dir="${0%/*}" name="${0##*/}"
input="$(cat)"
hook() { [ ! -e "$dir/$1-$name-$CNI_COMMAND" ] || eval "$(cat "$dir/$1-$name-$CNI_COMMAND")"; }
printf %s "$input" | jq -c --arg name "$name" '{$name, input: ., env: (env | with_entries(select(.key | startswith("CNI_"))))}' >> "$dir/calls"
hook before
output="$(printf %s "$input" | "/usr/lib/cni/$name")"
status=$?
hook after
printf %s "$output"
exit "$status"
