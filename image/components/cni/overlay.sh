#!/bin/bash
# overlay.sh WORK: prints an overlay for `go build` that adds the plugins to main.go. The plugins are the tools in go.mod.
# Go cannot import a main package, so each plugin's source is copied to WORK as a library.
set -euo pipefail
cd "$(dirname "$0")"
work=$1
# shellcheck disable=SC2016 # a Go template
sources=$(go list -f '{{$dir := .Dir}}{{range .GoFiles}}{{$dir}}/{{.}}{{"\n"}}{{end}}' tool)
for source in $sources; do
    name=$(basename "$(dirname "$source")")
    mkdir -p "$work/$name"
    sed 's/^package main$/package plugin/; s/^func main()/func Main()/' "$source" >"$work/$name/${source##*/}"
    printf 'package main\nimport "machined.local/cni/%s"\nfunc init() { plugins["%s"] = plugin.Main }\n' "$name" "$name" >"$work/$name.go"
done
find "$work" -name '*.go' -printf '%P\n' |
    jq -Rn --arg here "$PWD" --arg work "$work" '{Replace: [inputs | {key: "\($here)/\(.)", value: "\($work)/\(.)"}] | from_entries}'
