package provider

import (
	"context"
	"errors"
	"strings"

	"github.com/hashicorp/terraform-plugin-framework/diag"
	"github.com/hashicorp/terraform-plugin-framework/path"
	"github.com/hashicorp/terraform-plugin-framework/resource"
	"github.com/hashicorp/terraform-plugin-framework/types"

	"machined/terraform-provider/internal/cluster"
	"machined/terraform-provider/internal/machinectl"
)

const (
	cannotApply  = "Cannot apply the cluster definition"
	cannotRemove = "Cannot remove an unreachable machine"

	enrolmentHint = "If a new machine does not enrol, its bundle may have expired or may be from before a CA rotation. Change the keepers of its machined_enrolment, and replace the VM.\n\n"
	resumeHint    = "Run the apply again to resume. A rollout that has started continues in the cluster."
)

type clusterResource struct{ configuredResource }

// Create stores no state if it fails, so the next run calls Create again. machinectl then resumes,
// and bootstraps only if every machine reports that it has never been in a cluster.
func (r *clusterResource) Create(ctx context.Context, req resource.CreateRequest, resp *resource.CreateResponse) {
	diags := &resp.Diagnostics
	var plan clusterModel
	if diags.Append(req.Plan.Get(ctx, &plan)...); diags.HasError() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, plan.timeout("create", defaultCreateTimeout))
	defer cancel()
	request := plan.request()
	request.Bootstrap = true
	report := r.apply(ctx, plan, request, diags)
	if diags.HasError() {
		return
	}
	plan.ID = types.StringValue(report.Cluster)
	r.checkResult(ctx, &plan, diags)
	diags.Append(resp.State.Set(ctx, plan)...)
}

// Read reports failures as warnings, so that they do not block the plan that repairs the cluster.
// It never removes the resource from the state, because the next apply could then bootstrap.
func (r *clusterResource) Read(ctx context.Context, req resource.ReadRequest, resp *resource.ReadResponse) {
	diags := &resp.Diagnostics
	var state clusterModel
	// An imported cluster has no definition until its first update.
	if diags.Append(req.State.Get(ctx, &state)...); diags.HasError() || r.client == nil || state.Definition.IsNull() {
		return
	}
	report := r.refresh(ctx, &state, diags)
	state.InSync = types.BoolValue(report != nil && !report.Differs)
	diags.Append(resp.State.Set(ctx, state)...)
}

// Update keeps the previous definition and instance IDs if it fails, so that the next run still
// knows which machines to remove and replace.
func (r *clusterResource) Update(ctx context.Context, req resource.UpdateRequest, resp *resource.UpdateResponse) {
	diags := &resp.Diagnostics
	var state, plan clusterModel
	diags.Append(req.State.Get(ctx, &state)...)
	diags.Append(req.Plan.Get(ctx, &plan)...)
	diags.Append(resp.State.SetAttribute(ctx, path.Root("in_sync"), false)...)
	transition := checkedTransition(state, plan, diags)
	if diags.HasError() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, plan.timeout("update", defaultUpdateTimeout))
	defer cancel()
	if r.applyTransition(ctx, plan, transition, diags); diags.HasError() {
		return
	}
	if r.checkResult(ctx, &plan, diags); !diags.HasError() {
		diags.Append(resp.State.Set(ctx, plan)...)
	}
}

// Delete changes no machine, which makes it safe to taint or replace the resource.
func (*clusterResource) Delete(context.Context, resource.DeleteRequest, *resource.DeleteResponse) {}

func (*clusterResource) ImportState(ctx context.Context, req resource.ImportStateRequest, resp *resource.ImportStateResponse) {
	resource.ImportStatePassthroughID(ctx, path.Root("id"), req, resp)
}

func (r *clusterResource) applyTransition(ctx context.Context, plan clusterModel, transition cluster.Transition, diags *diag.Diagnostics) {
	if len(transition.Dropped) > 0 {
		report, err := r.diffTransition(ctx, plan.request(), &transition, plan.AllowGone.ValueBool())
		if failed(diags, cannotApply, err) || failed(diags, unsafeReplacement, transition.CheckQuorum()) {
			return
		}
		if names := transition.Unremovable(report); len(names) > 0 {
			diags.AddError(cannotRemove, unremovableDetail(names))
			return
		}
	}
	request, err := withTransition(plan.request(), transition)
	if failed(diags, cannotApply, err) {
		return
	}
	before := r.apply(ctx, plan, request, diags)
	if diags.HasError() {
		return
	}
	for _, name := range transition.Replaced {
		if before.IsConfigured(name) {
			diags.AddWarning("Machine "+name+" was not enrolled again",
				"Its instance ID changed, but the machine at its address already had a config. This is expected after an interrupted run. If the old VM was still running, change the ID in instance_ids again when that VM is off.")
		}
	}
	// The other machines' configs list a removed control plane for as long as the file has its entry.
	if len(transition.Dropped) > 0 {
		r.apply(ctx, plan, plan.request(), diags)
	}
}

func (r *clusterResource) apply(ctx context.Context, plan clusterModel, request machinectl.Request, diags *diag.Diagnostics) *machinectl.Report {
	report, err := r.client.Apply(ctx, request, durationOr(plan.WaitForMachines, defaultWaitForMachines))
	if err != nil {
		diags.AddError(cannotApply, describeApplyFailure(report, err))
	}
	return report
}

func describeApplyFailure(report *machinectl.Report, err error) string {
	text := err.Error() + "\n\n"
	failure, isReported := errors.AsType[*machinectl.Failure](err)
	mayAwaitEnrolment := !isReported
	if report != nil {
		// Each blocker has its own next step, in Terraform's terms.
		if isReported && len(report.Blockers) > 0 {
			text = failure.Message + "\n\n"
		}
		text += cluster.DescribeProblems(report)
		mayAwaitEnrolment = len(report.Skipped) > 0 || report.HasBlocker("needs-code", "untrusted")
	}
	if mayAwaitEnrolment {
		text += enrolmentHint
	}
	return text + resumeHint
}

// checkResult sets needs_reboot after an apply. in_sync must stay true, as it was planned.
func (r *clusterResource) checkResult(ctx context.Context, plan *clusterModel, diags *diag.Diagnostics) {
	plan.NeedsReboot = stringList(nil)
	switch report := r.refresh(ctx, plan, diags); {
	case report == nil:
	case report.HasBlocker("cluster-lost"):
		// With --replace, machinectl enrols a control plane of a lost cluster and succeeds.
		diags.AddError(cannotApply, cluster.DescribeProblems(report))
	case report.Differs:
		diags.AddWarning("Cluster "+report.Cluster+" still differs from its definition", cluster.DescribePlan(report))
	}
}

// refresh updates needs_reboot and warns about problems. It returns nil if the comparison fails.
func (r *clusterResource) refresh(ctx context.Context, model *clusterModel, diags *diag.Diagnostics) *machinectl.Report {
	ctx, cancel := context.WithTimeout(ctx, model.timeout("read", defaultReadTimeout))
	defer cancel()
	name := model.ID.ValueString()
	report, err := r.client.Diff(ctx, model.request())
	if err != nil {
		diags.AddWarning("Cannot refresh cluster "+name, err.Error())
		return nil
	}
	warnAboutProblems(name, report, diags)
	pending := report.NeedsReboot()
	model.NeedsReboot = stringList(pending)
	if len(pending) > 0 && !model.Reboot.ValueBool() {
		diags.AddWarning("Machines of cluster "+name+" need a reboot",
			"Some settings take effect only after a reboot of "+strings.Join(pending, ", ")+". Set reboot = true to reboot these machines one at a time.")
	}
	return report
}

// warnAboutProblems runs on every refresh, because a plan without changes has no preview that could
// show a warning, such as a certificate that expires soon.
func warnAboutProblems(name string, report *machinectl.Report, diags *diag.Diagnostics) {
	switch {
	case len(report.Skipped) > 0:
		diags.AddWarning("Cannot check every machine of cluster "+name, strings.TrimSpace(cluster.DescribeProblems(report)))
	case len(report.Warnings) > 0:
		diags.AddWarning("Cluster "+name+" has warnings", strings.Join(report.Warnings, "\n"))
	}
}
