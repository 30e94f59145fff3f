package cluster

import (
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"machined/terraform-provider/internal/machinectl"
)

// revision builds a revision from words such as "c1=id". A name's first letter is its role.
func revision(words string) Revision {
	roles := map[byte]string{'c': "controlplane", 'e': "etcd", 'w': "worker"}
	result := Revision{Definition{"home", map[string]Entry{}}, map[string]string{}}
	for word := range strings.FieldsSeq(words) {
		name, id, _ := strings.Cut(word, "=")
		result.Machines[name], result.InstanceIDs[name] = Entry{Role: roles[name[0]]}, id
	}
	return result
}

func TestOnlyChangedIDsReplaceMachinesAndQuorumIsKept(t *testing.T) {
	for _, test := range []struct {
		previous, next, gone, replaced string
		isSafe                         bool
	}{
		{"c1=a c2 c3", "c1 c2=b c3 c4=b", "", "", true},
		{"c1=a c2 c3 w1=a w2=a", "c1=b c2 c3 w1=b w2=b", "", "c1 w1 w2", true},
		{"c1=a c2=a c3", "c1=b c2=b c3", "", "c1 c2", false},
		{"c1=a", "c1=b c2 c3", "", "c1", false},
		// After a recovery: one run without instance IDs, and then one with the new IDs.
		{"c1=a c2=a c3=a", "c1 c2 c3", "", "", true},
		{"c1 c2 c3", "c1=b c2=b c3=b", "", "", true},
		{"c1=a e1", "c1=b e1", "", "c1", true},
		{"c1=a e1=a e2 e3", "c1=b e1=b e2 e3", "", "c1 e1", false},
		{"c1=a c2 c3", "c1=b c2", "c3", "c1", false},
		{"c1 c2 c3 w1 w2", "c1 c2", "c3 w1 w2", "", true},
	} {
		transition := Compare(revision(test.previous), revision(test.next))
		transition.MarkGone(strings.Fields(test.gone))
		if err := transition.CheckQuorum(); strings.Join(transition.Replaced, " ") != test.replaced || (err == nil) != test.isSafe {
			t.Errorf("%+v: replaced %v, error %v", test, transition.Replaced, err)
		}
	}
}

func reportOf(running, skipped string) *machinectl.Report {
	report := &machinectl.Report{Skipped: strings.Fields(skipped)}
	for name := range strings.FieldsSeq(running) {
		report.Machines = append(report.Machines, machinectl.Machine{Name: name, Status: "configured"})
	}
	return report
}

func TestRunningMemberIsReplacedOnlyAfterADroppedMemberHasLeft(t *testing.T) {
	transition := Compare(revision("c1=a c2 c3 w1"), revision("c1=b c2"))
	for name, test := range map[string]struct {
		current, preview *machinectl.Report
		isSafe           bool
	}{
		"dead":       {reportOf("c1 c2", "c3"), reportOf("c1 c2", "c3"), false},
		"running":    {reportOf("c1 c2 c3", ""), reportOf("c1 c2 c3", ""), false},
		"no preview": {reportOf("c1 c2", "c3"), nil, false},
		"has left":   {reportOf("c1 c2", "c3 w1"), reportOf("c1 c2", "w1"), true},
	} {
		if err := transition.CheckSurvivors(test.current, test.preview); (err == nil) != test.isSafe {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestRunningVMIsNotReplacedButAnInterruptedReplacementResumes(t *testing.T) {
	for _, test := range []struct {
		id, running string
		isSafe      bool
	}{{UnknownID, "w1", false}, {UnknownID, "", true}, {"b", "w1", true}} {
		transition := Compare(revision("w1=a"), Revision{InstanceIDs: map[string]string{"w1": test.id}})
		if err := transition.CheckStopped(reportOf(test.running, "")); (err == nil) != test.isSafe {
			t.Errorf("%+v: %v", test, err)
		}
	}
}

func TestUnknownDefinitionDropsNothingButItsIDsAreChecked(t *testing.T) {
	transition := Compare(revision("c1=a c2=a c3"), Revision{InstanceIDs: map[string]string{"c1": UnknownID, "c2": UnknownID}})
	if len(transition.Dropped) != 0 || transition.CheckQuorum() == nil {
		t.Errorf("%+v", transition)
	}
}

func TestMisspeltInstanceNameIsRefused(t *testing.T) {
	if (Revision{revision("c1").Definition, map[string]string{"c-1": "a"}}).CheckInstanceIDs() == nil {
		t.Error("the name was accepted")
	}
}

func TestAddingEntriesKeepsAllOtherValues(t *testing.T) {
	const text = "x-a: &a {role: worker, config: {unset: }}\nx-m: &m {w1: {<<: *a}%s}\nmachines: *m\n" +
		"version: 1.20\nquoted: '012'\nfolded: >\n  a\n  b\n    c\n  d\n"
	output, err := WithEntries(fmt.Sprintf(text, ""), map[string]Entry{"w2": {"worker", "[::1]:1", "", "removed"}})
	var got, want any
	expected := fmt.Sprintf(text, ", w2: {role: worker, address: '[::1]:1', state: removed}")
	err = errors.Join(err, yaml.Unmarshal([]byte(output), &got), yaml.Unmarshal([]byte(expected), &want))
	if err != nil || !reflect.DeepEqual(got, want) || !strings.Contains(output, "1.20") || strings.Contains(output, "!!") {
		t.Errorf("%v\n%s", err, output)
	}
}

func TestInvalidDefinitionsAreRefused(t *testing.T) {
	const valid = "name: a\nmachines: {c1: {role: controlplane}}\n"
	for text, want := range map[string]string{
		"":                                       "name and machines",
		"cluster.yaml":                           "text of a cluster file",
		valid + "---\nkind: ClusterSecrets":      "one YAML document",
		valid + "x: -----BEGIN PRIVATE KEY-----": "private key",
	} {
		if _, err := Parse(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v", text, err)
		}
	}
}

func TestPlanShowsSettingsRestartsAndErasedDisks(t *testing.T) {
	const changes = `"restarts": ["kubelet"], "changes": [{"path": "a", "old": "1h", "new": "2h"},
		{"path": "b", "old": null, "new": [
			1
		]}, {"path": "c", "old": "<redacted>", "new": null}]`
	var report machinectl.Report
	err := json.Unmarshal([]byte(`{"machines": [{"name": "c1", `+changes+`}, {"name": "c2", `+changes+`}, {"name": "c3"},
		{"name": "w1", "erases": [{"reason": "reset", "disk": "the state partition", "contents": "2 volumes"}]}],
		"steps": [{"machine": "c1", "description": "update"}, {"machine": "c2", "description": "update"},
		{"machine": null, "description": "upgrade"}]}`), &report)
	const want = `c1, c2:
  ~ a: "1h" -> "2h"
  + b: [1]
  - c: "<redacted>"
  restarts: kubelet

w1:
  ERASES the state partition (reset): 2 volumes

Steps:
  1. update: c1, c2
  2. upgrade`
	if got := DescribePlan(&report); err != nil || got != want {
		t.Errorf("%v\n%s", err, got)
	}
}
