package machinectl

import "strings"

const (
	redacted = "<redacted>"
	// maxQuotedLines limits how much of machinectl's standard error a failure quotes.
	maxQuotedLines = 20
)

// progressLog logs each line of machinectl's standard error as it arrives. machinectl redacts its
// own messages; private keys are removed here too, because it also runs other programs.
type progressLog struct {
	log       func(line string)
	partial   string
	insideKey bool
	lastLines []string
}

func (p *progressLog) Write(data []byte) (int, error) {
	lines := strings.Split(p.partial+string(data), "\n")
	p.partial = lines[len(lines)-1]
	for _, line := range lines[:len(lines)-1] {
		p.add(line)
	}
	return len(data), nil
}

func (p *progressLog) add(line string) {
	switch {
	case strings.Contains(line, "PRIVATE KEY-----"):
		p.insideKey = strings.LastIndex(line, "-----BEGIN") > strings.LastIndex(line, "-----END")
		line = redacted
	case p.insideKey || line == "":
		return
	case strings.Contains(line, "AGE-SECRET-KEY-1"):
		line = redacted
	}
	p.log(line)
	// Terraform does not wrap indented lines.
	p.lastLines = append(p.lastLines, "  "+line)
	p.lastLines = p.lastLines[max(0, len(p.lastLines)-maxQuotedLines):]
}

// finish logs an unterminated last line, and returns the last lines for an error message.
func (p *progressLog) finish() string {
	p.add(p.partial)
	return strings.Join(p.lastLines, "\n")
}
