package main

import (
	"archive/zip"
	"encoding/base64"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

const (
	apply     = "apply -auto-approve"
	plan      = "plan -detailed-exitcode"
	bootstrap = "apply --bootstrap"
)

func TestSavedPlansWithUnknownAddressesApplyAndLeakNoKey(t *testing.T) {
	w := newWorkspace(t, "TF_VAR_names=cp1", "TF_VAR_dhcp=true", "TF_VAR_kubeconfig=true", "TF_LOG=trace", "TF_LOG_PATH=log")
	w.run(plan+" -out=first", 2, "not known yet")
	w.run("apply first", 0, "Creation complete", "Open complete")
	w.run(plan+" -out=second", 0, "Open complete")
	w.run(apply+" -var=names=cp1,w1", 0)
	w.expectApplies(bootstrap, "apply")
	files := map[string]string{"log": w.read("log"), "state": w.read("terraform.tfstate")}
	for _, name := range []string{"first", "second"} {
		archive := must(zip.OpenReader(filepath.Join(w.dir, name)))
		defer archive.Close()
		for _, file := range archive.File {
			files[name+"/"+file.Name] = string(must(io.ReadAll(must(file.Open()))))
		}
	}
	for name, content := range files {
		for _, key := range []string{mockSecrets, mockAdminKey, base64.StdEncoding.EncodeToString([]byte(mockAdminKey))} {
			if strings.Contains(content, key) {
				t.Errorf("%s contains %s", name, key)
			}
		}
	}
	if !strings.Contains(files["log"], "progress-line") {
		t.Error("machinectl's progress was not logged")
	}
}

func TestRefreshReportsProblemsAndUpdateNeverBootstraps(t *testing.T) {
	w := newWorkspace(t, "TF_VAR_names=cp1,w1")
	w.run(apply, 0)
	w.set("MOCK_OFF=w1")
	w.run(plan, 0, "w1 is unreachable")
	w.set("MOCK_OFF=", "MOCK_DRIFT=w1")
	w.run(apply, 0, "false -> true", "need a reboot", "~ machine.x: 1 -> 2")
	w.set("MOCK_BLOCKER=cluster-lost")
	w.run(apply, 1, "Error: Cannot apply", "[cluster-lost]")
	w.set("MOCK_BLOCKER=config-refused")
	w.run(plan, 1, "[config-refused]")
	w.set("MOCK_INVALID=1")
	w.run(plan, 1, "Warning: Cannot refresh", "Error: Invalid cluster definition", "invalid-input")
	w.run("destroy -auto-approve -refresh=false", 0)
	w.expectApplies(bootstrap, "apply", "apply")
}

func TestMachineIsRemovedBeforeItsVMEvenAfterAFailedUpdate(t *testing.T) {
	w := newWorkspace(t)
	w.run(apply, 0)
	w.set("TF_VAR_names=cp1,cp2,cp3", "MOCK_OFF=w1")
	w.run(apply, 1, "will be removed: w1", "Error: Cannot remove an unreachable machine")
	w.set("MOCK_OFF=")
	w.run(apply, 0, "machined_cluster.this: Modifications complete", `vm["w1"]: Destroying`)
	if w.read("seeds/w1.iso") != "" {
		t.Error("the removed machine's seed was kept")
	}
	w.set("TF_VAR_allow_gone=true", "MOCK_OFF=cp2,cp3")
	w.run(plan+" -var=names=cp1", 1, "Unsafe replacement")
	w.set("MOCK_OFF=cp3")
	w.run(apply+" -var=names=cp1,cp2", 0)
	w.expectApplies(bootstrap, "apply w1:removed", "apply", "apply cp3:gone", "apply")
}

func TestOnlyKeepersReplaceAVMAndOnlyOneControlPlane(t *testing.T) {
	w := newWorkspace(t)
	w.run(apply, 0)
	w.set("TF_VAR_ttl=1d")
	w.run(apply, 0, "0 added, 4 changed, 0 destroyed")
	w.run(plan+" -var=rebuilt=cp1,cp2", 1, "Unsafe replacement")
	oldSeed := w.read("seeds/cp2.iso")
	w.set("TF_VAR_rebuilt=cp2", "MOCK_OFF=cp2")
	w.run(apply, 1, "expired", "rotation")
	w.set("MOCK_OFF=")
	w.run(apply, 0)
	w.expectApplies(bootstrap, "apply --replace=cp2", "apply --replace=cp2")
	if seed := w.read("seeds/cp2.iso"); seed == "" || seed == oldSeed {
		t.Error("the replacement has no new seed")
	}
}

func TestTaintRemovesNothingAndImportDoesNotBootstrap(t *testing.T) {
	w := newWorkspace(t, "TF_VAR_names=cp1")
	w.run(apply, 0)
	w.run("taint machined_cluster.this", 0)
	w.run(apply, 0, "1 added, 0 changed, 1 destroyed")
	w.run("state rm machined_cluster.this", 0)
	w.run("import machined_cluster.this home", 0)
	w.run(apply, 0, "0 added, 1 changed")
	w.run(plan, 0)
	w.expectApplies(bootstrap, bootstrap, "apply")
}

func TestCreateResumesAfterAnInterruptAndATimeout(t *testing.T) {
	w := newWorkspace(t, "TF_VAR_names=cp1", "MOCK_HANG=1")
	cmd := w.command(apply)
	check(cmd.Start())
	for deadline := time.Now().Add(2 * time.Minute); w.read("applies") == ""; time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("machinectl apply did not start")
		}
	}
	check(cmd.Process.Signal(os.Interrupt))
	if cmd.Wait() == nil {
		t.Fatal("the interrupted apply succeeded")
	}
	w.expectApplies(bootstrap, "interrupt")
	w.run(apply+" -var=timeout=1s", 1, "timed out")
	w.set("MOCK_HANG=")
	w.run(apply, 0, "1 added, 0 changed, 0 destroyed")
}

func TestReplacementIsRefusedWithAnotherMemberDownOrOutdatedFiles(t *testing.T) {
	w := newWorkspace(t, "TF_VAR_names=cp1,cp2,cp3")
	w.run(apply, 0)
	w.set("TF_VAR_rebuilt=cp1", "MOCK_OFF=cp2")
	w.run(plan+" -var=dhcp=true", 1, "Unsafe replacement", "cp1 is running")
	w.run(plan+" -var=names=cp1,cp3", 1, "Unsafe replacement")
	w.set("MOCK_OFF=")
	w.run(plan, 1, "Cannot replace a running machine")
	w.set("MOCK_OFF=cp1", "MOCK_BLOCKER=older-revision")
	w.run(plan, 1, "Error: Cannot apply", "[older-revision]")
	w.set("MOCK_BLOCKER=config-refused")
	w.run(plan, 2, "will be replaced: cp1")
}

func TestGrowingTheControlPlaneAndChangingTimeoutsLeaveAnEmptyPlan(t *testing.T) {
	w := newWorkspace(t, "TF_VAR_names=cp1", "TF_VAR_dhcp=true", "TF_VAR_kubeconfig=true")
	w.run(apply, 0)
	w.set("TF_VAR_names=cp1,cp2,cp3", "TF_VAR_timeout=10m")
	w.run(apply, 0)
	w.run(plan, 0)
	w.expectApplies(bootstrap, "apply")
}
