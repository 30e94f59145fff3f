package machinectl

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestProgressOmitsKeysThatArriveInPieces(t *testing.T) {
	var logged string
	progress := progressLog{log: func(line string) { logged += line }}
	for _, b := range []byte("first\n-----BEGIN PRIVATE KEY-----\nLEAK\n-----END PRIVATE KEY-----\nAGE-SECRET-KEY-1LEAK\nlast") {
		progress.Write([]byte{b})
	}
	quoted := progress.finish()
	if strings.Contains(logged+quoted, "LEAK") || !strings.HasPrefix(logged, "first") || !strings.HasSuffix(logged, "last") {
		t.Errorf("logged %q, quoted %q", logged, quoted)
	}
}

func TestFailuresQuoteNoOutputAndLeaveNoFile(t *testing.T) {
	client, temporary := Client{Program: filepath.Join(t.TempDir(), "machinectl"), Secrets: "LEAK"}, t.TempDir()
	t.Setenv("TMPDIR", temporary)
	for script, want := range map[string]string{
		"cat":                        "no valid JSON",
		`cat; echo "$@" >&2; exit 2`: "diff --secrets=-",
		`echo '{"error": {"code": 3, "message": "bad", "next": "fix"}}'; exit 3`: "bad\n\nNext: fix",
	} {
		if err := os.WriteFile(client.Program, []byte("#!/bin/sh\n"+script), 0o700); err != nil {
			t.Fatal(err)
		}
		_, err := client.Diff(t.Context(), Request{})
		if text := fmt.Sprintf("%v %#v", err, client); !strings.Contains(text, want) || strings.Contains(text, "LEAK") {
			t.Errorf("%s: %s", script, text)
		}
	}
	if files, err := os.ReadDir(temporary); err != nil || len(files) != 0 {
		t.Errorf("left %v, error %v", files, err)
	}
}
