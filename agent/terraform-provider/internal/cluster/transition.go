package cluster

import (
	"fmt"
	"slices"
	"strings"

	"machined/terraform-provider/internal/machinectl"
)

// UnknownID stands for an instance ID that is known only after the apply. It counts as changed.
const UnknownID = "(known after apply)"

// minMembersForReplacement is the size of the smallest etcd cluster that survives a lost member.
const minMembersForReplacement = 3

// Revision is a definition with its machines' instance IDs. The definition is empty if it is not
// known, as after an import or while addresses are unknown.
type Revision struct {
	Definition
	InstanceIDs map[string]string
}

// CheckInstanceIDs refuses an ID for an unlisted machine, because a misspelt name would disable
// the checks of replacements.
func (r Revision) CheckInstanceIDs() error {
	for _, name := range sortedNames(r.InstanceIDs) {
		if _, isListed := r.Machines[name]; !isListed && r.Machines != nil {
			return fmt.Errorf("instance_ids has the key %q, but the definition has no machine with that name", name)
		}
	}
	return nil
}

// Transition lists the changes between two revisions that a cluster file cannot express.
type Transition struct {
	// Replaced has the names of the machines whose instance ID changes.
	Replaced []string
	// Dropped has the entries that the new revision lacks, with the state removed or gone.
	Dropped map[string]Entry

	previous, next Revision
}

// Compare returns the transition from the previous revision to the next.
func Compare(previous, next Revision) Transition {
	t := Transition{Dropped: map[string]Entry{}, previous: previous, next: next}
	for _, name := range sortedNames(previous.Machines) {
		entry := previous.Machines[name]
		nextEntry, isListed := next.Machines[name]
		oldID, newID := previous.InstanceIDs[name], next.InstanceIDs[name]
		switch {
		case !entry.isPresent():
		case !isListed && next.Machines != nil:
			entry.State = "removed"
			t.Dropped[name] = entry
		case nextEntry.isPresent() && oldID != "" && newID != "" && oldID != newID:
			t.Replaced = append(t.Replaced, name)
		}
	}
	return t
}

// Unremovable returns the dropped machines that cannot be reset, and that the cluster may still list.
func (t Transition) Unremovable(report *machinectl.Report) []string {
	return slices.DeleteFunc(sortedNames(t.Dropped), func(name string) bool {
		return !slices.Contains(report.Skipped, name) || report.IsConfigured(name)
	})
}

// MarkGone declares that these dropped machines no longer exist.
func (t *Transition) MarkGone(names []string) {
	for _, name := range names {
		entry := t.Dropped[name]
		entry.State = "gone"
		t.Dropped[name] = entry
	}
}

const recoveryHint = "If the quorum is already lost, create the VMs with -target, restore a backup with machinectl, and apply once without instance_ids"

// CheckQuorum refuses a transition that discards the disks of too many etcd members.
func (t Transition) CheckQuorum() error {
	var lost []string
	roleCounts := map[string]int{}
	for _, name := range sortedNames(t.previous.Machines) {
		entry := t.previous.Machines[name]
		if !entry.isPresent() || !entry.affectsQuorum() {
			continue
		}
		roleCounts[entry.Role]++
		if slices.Contains(t.Replaced, name) || t.Dropped[name].State == "gone" || t.next.Machines[name].State == "gone" {
			lost = append(lost, name)
		}
	}
	if len(lost) > 1 {
		return fmt.Errorf("more than one control plane or etcd machine would be replaced or declared gone: %s. That can destroy the cluster's data. Change one machine per run. An instance ID that is unknown while planning counts as changed. To upgrade the OS, set release in the definition and use ignore_changes on the VMs' image. %s", strings.Join(lost, ", "), recoveryHint)
	}
	for _, name := range t.Replaced {
		role := t.previous.Machines[name].Role
		runsEtcd := role == "etcd" || (role == "controlplane" && roleCounts["etcd"] == 0)
		if runsEtcd && roleCounts[role] < minMembersForReplacement {
			return fmt.Errorf("replacing %s would lose etcd's quorum, because the cluster has fewer than %d machines with the role %s. Add a machine under a new name, and then remove %[1]s. %[4]s", name, minMembersForReplacement, role, recoveryHint)
		}
	}
	return nil
}

// CheckStopped refuses to replace a running VM, whose disks would be destroyed without a drain. An
// unknown ID shows that the new VM does not exist yet. If the ID is known, the machine that
// responds may be the new VM of an interrupted update. The report describes the previous revision.
func (t Transition) CheckStopped(report *machinectl.Report) error {
	for _, name := range t.Replaced {
		if t.next.InstanceIDs[name] == UnknownID && report.IsConfigured(name) {
			return fmt.Errorf("%s is running, and its VM would be destroyed without a drain, together with the data on its disks. Add a machine under a new name and remove %[1]s, or shut the VM down first. An instance ID that is unknown while planning counts as changed", name)
		}
	}
	return nil
}

// CheckSurvivors refuses to replace a running control plane or etcd machine while another machine
// with its role is down or is being removed. The report describes the previous revision. The
// preview describes the transition, and is nil if it is not available.
func (t Transition) CheckSurvivors(report, preview *machinectl.Report) error {
	for _, name := range t.Replaced {
		replaced := t.previous.Machines[name]
		if !replaced.affectsQuorum() || !report.IsConfigured(name) {
			continue
		}
		for _, other := range sortedNames(t.previous.Machines) {
			entry := t.previous.Machines[other]
			if !entry.isPresent() || entry.Role != replaced.Role {
				continue
			}
			isKept := t.Dropped[other].State == "" && t.next.Machines[other].isPresent()
			// An interrupted update may have removed a machine already.
			hasLeft := preview != nil && !preview.IsConfigured(other) && !slices.Contains(preview.Skipped, other)
			if !isKept && !hasLeft {
				return fmt.Errorf("%s is running and would be replaced in the run that removes %s. That can lose etcd's quorum. Make these changes in separate runs", name, other)
			}
			if isKept && !report.IsConfigured(other) {
				return fmt.Errorf("%s is running and would be replaced while %s is unreachable or has no config. That can lose etcd's quorum. Start or replace %[2]s first", name, other)
			}
		}
	}
	return nil
}
