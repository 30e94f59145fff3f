package cluster

import (
	"fmt"
	"strings"

	"machined/terraform-provider/internal/machinectl"
)

// DescribePlan formats a report for a reviewer, and lists machines with equal changes together.
// The details are indented, because Terraform wraps all other lines.
func DescribePlan(report *machinectl.Report) string {
	var text strings.Builder
	var order []string
	names := map[string][]string{}
	for _, machine := range report.Machines {
		details := describeMachine(machine)
		if details != "" && names[details] == nil {
			order = append(order, details)
		}
		names[details] = append(names[details], machine.Name)
	}
	for _, details := range order {
		fmt.Fprintf(&text, "%s:\n%s\n", strings.Join(names[details], ", "), details)
	}
	text.WriteString(section("Steps", describeSteps(report.Steps)))
	text.WriteString(DescribeProblems(report))
	return strings.TrimSpace(text.String())
}

// DescribeProblems formats the unreachable machines, blockers and warnings of a report.
func DescribeProblems(report *machinectl.Report) string {
	var unreachable, blockers []string
	for _, machine := range report.Machines {
		if machine.Error != "" {
			unreachable = append(unreachable, fmt.Sprintf("%s is %s: %s", machine.Name, machine.Status, machine.Error))
		}
	}
	for _, blocker := range report.Blockers {
		message := blocker.Message
		if !strings.HasPrefix(message, blocker.Machine) {
			message = blocker.Machine + ": " + message
		}
		blockers = append(blockers, "["+blocker.Kind+"] "+message, "  next: "+nextStep(blocker))
	}
	return section("Not checked", unreachable) + section("Blockers", blockers) +
		section("In the cluster but not in the definition", report.Unlisted) + section("Warnings", report.Warnings)
}

// nextStep replaces the hints that name a machinectl flag which the provider controls.
func nextStep(blocker machinectl.Blocker) string {
	switch blocker.Kind {
	case "unreachable":
		return "start the machine; if it no longer exists, replace its VM, or delete its entry and set allow_gone"
	case "name-taken":
		return "if you have replaced or reset the machine, change its entry in instance_ids; otherwise find out who has its address"
	case "needs-bootstrap":
		return "an update never bootstraps; restore a backup with machinectl etcd recover, or replace this resource to start an empty cluster"
	case "needs-code":
		return "boot the machine with the user_data or seed of a machined_enrolment"
	}
	return blocker.Next
}

func describeMachine(machine machinectl.Machine) string {
	var text strings.Builder
	line := func(label string, values ...string) {
		if joined := strings.Join(values, ", "); joined != "" {
			fmt.Fprintf(&text, "  %s: %s\n", label, joined)
		}
	}
	for _, change := range machine.Changes {
		before, after := oneLine(change.Old), oneLine(change.New)
		switch {
		case before == "null":
			line("+ "+change.Path, after)
		case after == "null":
			line("- "+change.Path, before)
		default:
			line("~ "+change.Path, before+" -> "+after)
		}
	}
	if machine.SecretsChange {
		line("~ secrets", "changed")
	}
	if machine.Restarts == nil && len(machine.Changes) > 0 {
		line("restarts", "unknown")
	}
	line("restarts", machine.Restarts...)
	line("drift", machine.Drift)
	line("receives extensions", machine.ExtensionsToSend...)
	line("needs a reboot", machine.NeedsReboot...)
	line("could not apply", machine.NotApplied...)
	for _, disk := range machine.Erases {
		fmt.Fprintf(&text, "  ERASES %s (%s): %s\n", disk.Disk, disk.Reason, disk.Contents)
	}
	return text.String()
}

// oneLine removes the indentation from a JSON value.
func oneLine(value []byte) string {
	var text strings.Builder
	for line := range strings.Lines(string(value)) {
		text.WriteString(strings.TrimSpace(line))
	}
	return text.String()
}

func describeSteps(steps []machinectl.Step) []string {
	var lines []string
	for i, step := range steps {
		separator := ", "
		if i == 0 || steps[i-1].Description != step.Description {
			lines, separator = append(lines, fmt.Sprintf("%d. %s", len(lines)+1, step.Description)), ": "
		}
		if step.Machine != "" {
			lines[len(lines)-1] += separator + step.Machine
		}
	}
	return lines
}

func section(title string, lines []string) string {
	if len(lines) == 0 {
		return ""
	}
	return title + ":\n  " + strings.Join(lines, "\n  ") + "\n\n"
}
