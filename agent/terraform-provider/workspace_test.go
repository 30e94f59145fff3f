package main

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
)

// cliConfig is an OpenTofu configuration whose only source of providers is a filesystem mirror.
var cliConfig string

// TestMain lets the test binary also act as the provider and as machinectl, depending on its name.
func TestMain(m *testing.M) {
	switch filepath.Base(os.Args[0]) {
	case "machinectl":
		os.Exit(mockMachinectl(os.Args[1:]))
	case "terraform-provider-machined":
		main()
		return
	}
	mirror := must(os.MkdirTemp("", "provider-mirror-"))
	defer os.RemoveAll(mirror)
	directory := filepath.Join(mirror, "machined.internal/machined/machined/0.1.0", runtime.GOOS+"_"+runtime.GOARCH)
	check(os.MkdirAll(directory, 0o700))
	self := must(os.Executable())
	check(os.WriteFile(directory+"/terraform-provider-machined", must(os.ReadFile(self)), 0o700))
	// OpenTofu hashes the directory on every run, so a script is faster than a second copy.
	check(os.WriteFile(directory+"/machinectl", fmt.Appendf(nil, "#!/bin/bash\nexec -a machinectl %q \"$@\"\n", self), 0o700))
	cliConfig = filepath.Join(mirror, "tofurc")
	check(os.WriteFile(cliConfig, fmt.Appendf(nil, "provider_installation {\n filesystem_mirror {\n path = %q\n }\n}\n", mirror), 0o600))
	m.Run()
}

// workspace runs OpenTofu on a copy of testdata/main.tf.
type workspace struct {
	*testing.T
	dir string
	env []string
}

func newWorkspace(t *testing.T, env ...string) *workspace {
	if os.Getenv("TOFU") == "" {
		t.Skip("set TOFU to the path of OpenTofu")
	}
	t.Parallel()
	w := &workspace{T: t, dir: t.TempDir(), env: env}
	w.set("HOME="+w.dir, "TF_CLI_CONFIG_FILE="+cliConfig, "TF_CLI_ARGS=-no-color", "TF_VAR_secrets="+mockSecrets)
	check(os.CopyFS(w.dir, os.DirFS("testdata")))
	w.run("init", 0)
	return w
}

func (w *workspace) set(env ...string) { w.env = append(w.env, env...) }

func (w *workspace) command(args string) *exec.Cmd {
	cmd := exec.CommandContext(w.Context(), os.Getenv("TOFU"), strings.Fields(args)...)
	cmd.Dir, cmd.Env = w.dir, w.env
	return cmd
}

// run checks the exit code, and that the output contains the texts in this order.
func (w *workspace) run(args string, code int, texts ...string) {
	w.Helper()
	cmd := w.command(args)
	output, err := cmd.CombinedOutput()
	w.Logf("tofu %s\n%s", args, output)
	if cmd.ProcessState.ExitCode() != code {
		w.Fatalf("expected exit code %d, got %v", code, err)
	}
	for _, text := range texts {
		var isFound bool
		if _, output, isFound = bytes.Cut(output, []byte(text)); !isFound {
			w.Fatalf("%q is missing or out of order", text)
		}
	}
}

// read returns the file's content, or nothing if the file does not exist.
func (w *workspace) read(name string) string {
	content, _ := os.ReadFile(filepath.Join(w.dir, name))
	return string(content)
}

// expectApplies checks all runs of machinectl apply so far.
func (w *workspace) expectApplies(lines ...string) {
	w.Helper()
	if got := strings.Split(strings.TrimSpace(w.read("applies")), "\n"); !slices.Equal(got, lines) {
		w.Fatalf("expected %q, got %q", lines, got)
	}
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
