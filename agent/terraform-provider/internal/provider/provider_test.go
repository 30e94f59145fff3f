package provider

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/terraform-plugin-framework/attr"
	"github.com/hashicorp/terraform-plugin-framework/diag"
	"github.com/hashicorp/terraform-plugin-framework/types"

	"machined/terraform-provider/internal/machinectl"
)

func TestInvalidSecretsSettingsAreRefusedWithoutQuotingThem(t *testing.T) {
	key := types.StringValue("LEAK")
	for _, config := range []providerModel{{}, {Secrets: key, SecretsFile: types.StringValue(".")}, {SecretsFile: key}, {Secrets: key, IdentityFile: key}} {
		if _, err := config.client(); err == nil || strings.Contains(err.Error(), "LEAK") {
			t.Errorf("%v: %v", config, err)
		}
	}
}

func TestDurationsMustBePositiveAndHaveAUnit(t *testing.T) {
	for text, want := range map[string]time.Duration{"7d": 168 * time.Hour, "1h30m": 90 * time.Minute, "": 0, "5": 0, "0d": 0, "-1h": 0, "999999d": 0} {
		if got, isValid := parseDuration(text); isValid != (want != 0) || (isValid && got != want) {
			t.Errorf("%q: %v, %v", text, got, isValid)
		}
	}
}

func TestSeedDoesNotOverwriteAnotherFile(t *testing.T) {
	if checkOverwrite("seed.go") == nil {
		t.Error("a source file may be overwritten")
	}
}

func TestRenameAndUnknownMapOfIDsAreRefused(t *testing.T) {
	const machines = "\nmachines: {c1: {role: controlplane}}"
	state := clusterModel{
		ID:          types.StringValue("a"),
		Definition:  types.StringValue("name: a" + machines),
		InstanceIDs: types.MapValueMust(types.StringType, map[string]attr.Value{"c1": types.StringValue("1")}),
	}
	for want, plan := range map[string]clusterModel{
		"Cannot rename a cluster": {Definition: types.StringValue("name: b" + machines)},
		unsafeReplacement:         {Definition: types.StringUnknown(), InstanceIDs: types.MapUnknown(types.StringType)},
	} {
		var diags diag.Diagnostics
		if checkedTransition(state, plan, &diags); len(diags) != 1 || diags[0].Summary() != want {
			t.Errorf("expected %q, got %v", want, diags)
		}
	}
}

func TestRefreshShowsWarningsWithoutSkippedMachines(t *testing.T) {
	var diags diag.Diagnostics
	if warnAboutProblems("a", &machinectl.Report{}, &diags); len(diags) != 0 {
		t.Errorf("expected no warning, got %v", diags)
	}
	warnAboutProblems("a", &machinectl.Report{Warnings: []string{"a certificate expires"}}, &diags)
	if len(diags) != 1 || diags[0].Detail() != "a certificate expires" {
		t.Errorf("expected the warning, got %v", diags)
	}
}

func TestStoredChartsSettingReachesMachinectl(t *testing.T) {
	client := machinectl.Client{Program: filepath.Join(t.TempDir(), "machinectl"), Secrets: "unused"}
	if err := os.WriteFile(client.Program, []byte("#!/bin/sh\necho \"$@\" >&2; exit 2"), 0o700); err != nil {
		t.Fatal(err)
	}
	for _, isSet := range []bool{false, true} {
		_, err := client.Diff(t.Context(), clusterModel{UseStoredCharts: types.BoolValue(isSet)}.request())
		if err == nil || strings.Contains(err.Error(), "--use-stored-charts") != isSet {
			t.Errorf("use_stored_charts = %v: %v", isSet, err)
		}
	}
}
