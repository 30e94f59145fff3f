// Package machinectl runs the machinectl program and decodes its output.
//
// Secrets reach the program as a file name or on standard input, never as an argument or a
// temporary file. Standard output may contain keys, so it is never logged or quoted in an error.
package machinectl

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"time"

	"github.com/hashicorp/terraform-plugin-log/tflog"
)

// interruptGracePeriod is the time between interrupting machinectl and killing it.
const interruptGracePeriod = 10 * time.Second

// ExitUnreachable is the exit code for a machine that is unreachable or timed out.
const ExitUnreachable = 4

// Secret is text that the fmt package does not print.
type Secret string

// Format implements fmt.Formatter.
func (Secret) Format(state fmt.State, _ rune) { io.WriteString(state, redacted) }

// Client runs machinectl with one cluster's secrets.
type Client struct {
	Program      string
	SecretsFile  string
	IdentityFile string
	// Secrets is used if SecretsFile is empty.
	Secrets Secret
}

// Failure is an error that machinectl reported.
type Failure struct {
	Code    int
	Message string
	Next    string
}

func (f *Failure) Error() string {
	if f.Next == "" {
		return f.Message
	}
	return f.Message + "\n\nNext: " + f.Next
}

// BundledProgram returns the path of the machinectl from the provider's archive. PATH is not
// searched, because systemd has a program with the same name.
func BundledProgram() (string, error) {
	self, err := os.Executable()
	return filepath.Join(filepath.Dir(self), "machinectl"), err
}

// run returns the command's standard output, even if the command fails.
func (c *Client) run(ctx context.Context, command string, args ...string) ([]byte, error) {
	cmd := exec.CommandContext(ctx, c.Program, strings.Fields(command)...)
	secrets := c.SecretsFile
	if secrets == "" {
		secrets, cmd.Stdin = "-", strings.NewReader(string(c.Secrets))
	}
	cmd.Args = append(append(cmd.Args, "--secrets="+secrets), args...)
	if c.IdentityFile != "" {
		cmd.Env = append(os.Environ(), "MACHINECTL_IDENTITY="+c.IdentityFile, "SOPS_AGE_KEY_FILE="+c.IdentityFile)
	}
	var stdout bytes.Buffer
	progress := &progressLog{log: func(line string) { tflog.Info(ctx, "machinectl "+command+": "+line) }}
	cmd.Stdout, cmd.Stderr = &stdout, progress
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
	cmd.WaitDelay = interruptGracePeriod
	cmd.SysProcAttr = exitWithParent()

	// Linux sends the parent-death signal when the thread that started the process exits.
	runtime.LockOSThread()
	err := cmd.Run()
	runtime.UnlockOSThread()

	lastLines := progress.finish()
	var exit *exec.ExitError
	switch {
	case err == nil:
	case errors.Is(ctx.Err(), context.DeadlineExceeded):
		err = fmt.Errorf("machinectl %s timed out\n%s", command, lastLines)
	case ctx.Err() != nil:
		err = fmt.Errorf("machinectl %s was interrupted\n%s", command, lastLines)
	case errors.As(err, &exit):
		err = &Failure{Code: exit.ExitCode(), Message: fmt.Sprintf("machinectl %s failed (%s)\n%s", command, exit, lastLines)}
	default:
		err = fmt.Errorf("cannot run machinectl: %w; reinstall the provider, or set machinectl_path", err)
	}
	return stdout.Bytes(), err
}

// withTemporaryFile calls use with the path of a file that only the user can read.
func withTemporaryFile(name, content string, use func(path string) ([]byte, error)) ([]byte, error) {
	directory, err := os.MkdirTemp("", "terraform-provider-machined-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(directory)
	path := filepath.Join(directory, name)
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		return nil, err
	}
	return use(path)
}
