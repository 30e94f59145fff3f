package provider

import (
	"cmp"
	"context"
	"time"

	"github.com/hashicorp/terraform-plugin-framework/attr"
	"github.com/hashicorp/terraform-plugin-framework/resource"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema/booldefault"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema/planmodifier"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema/stringplanmodifier"
	"github.com/hashicorp/terraform-plugin-framework/types"

	"machined/terraform-provider/internal/cluster"
	"machined/terraform-provider/internal/machinectl"
)

const (
	defaultWaitForMachines = "15m"
	defaultCreateTimeout   = "2h"
	defaultUpdateTimeout   = "24h"
	defaultReadTimeout     = "5m"

	baseDirDescription = "The directory that relative paths in the definition start from, usually `path.module`. Defaults to the working directory."
)

type clusterModel struct {
	ID              types.String `tfsdk:"id"`
	Definition      types.String `tfsdk:"definition"`
	BaseDir         types.String `tfsdk:"base_dir"`
	InstanceIDs     types.Map    `tfsdk:"instance_ids"`
	Reboot          types.Bool   `tfsdk:"reboot"`
	AllowGone       types.Bool   `tfsdk:"allow_gone"`
	UseStoredCharts types.Bool   `tfsdk:"use_stored_charts"`
	WaitForMachines types.String `tfsdk:"wait_for_machines"`
	Timeouts        types.Object `tfsdk:"timeouts"`
	InSync          types.Bool   `tfsdk:"in_sync"`
	NeedsReboot     types.List   `tfsdk:"needs_reboot"`
}

func (*clusterResource) Metadata(_ context.Context, _ resource.MetadataRequest, resp *resource.MetadataResponse) {
	resp.TypeName = "machined_cluster"
}

func (*clusterResource) Schema(_ context.Context, _ resource.SchemaRequest, resp *resource.SchemaResponse) {
	resp.Schema = schema.Schema{
		MarkdownDescription: "Makes a whole cluster match its cluster file by running `machinectl apply`. Creating the resource bootstraps the cluster if no machine has been in one. An update never bootstraps, and destroying the resource changes no machine. The import ID is the cluster's name.",
		Attributes: map[string]schema.Attribute{
			"definition": schema.StringAttribute{
				Required:            true,
				MarkdownDescription: "The text of the cluster file, usually from `yamlencode`. It is stored in the state, so keep passwords in encrypted files that it includes. **A machine whose entry you delete is drained and reset.**",
			},
			"base_dir": schema.StringAttribute{Optional: true, MarkdownDescription: baseDirDescription},
			"instance_ids": schema.MapAttribute{
				Optional:            true,
				ElementType:         types.StringType,
				MarkdownDescription: "An ID for each machine's VM, by machine name. If an ID changes, a new VM may enrol under that name. A plan that replaces more than one control plane or etcd machine is refused.",
			},
			"reboot": schema.BoolAttribute{
				Optional:            true,
				MarkdownDescription: "Reboots the machines whose settings need a reboot, one at a time. Upgrades always reboot. Defaults to `false`.",
			},
			"allow_gone": schema.BoolAttribute{
				Optional:            true,
				MarkdownDescription: "If a machine whose entry you delete is unreachable, deletes its Node and etcd member without a drain or reset. At most one control plane or etcd machine can be gone per run. Defaults to `false`.",
			},
			"use_stored_charts": schema.BoolAttribute{
				Optional:            true,
				MarkdownDescription: "Keeps the charts as they are installed, so that a run needs neither Helm nor the charts' repositories. Set it during an outage of a repository. Defaults to `false`.",
			},
			"wait_for_machines": durationAttribute("How long a create or update waits for unreachable machines, which may still be booting.", defaultWaitForMachines),
			"id": schema.StringAttribute{
				Computed:            true,
				MarkdownDescription: "The cluster's name. It is unknown until the cluster has been created.",
				PlanModifiers:       []planmodifier.String{stringplanmodifier.UseStateForUnknown()},
			},
			"in_sync": schema.BoolAttribute{
				Computed:            true,
				Default:             booldefault.StaticBool(true),
				MarkdownDescription: "Whether the cluster matched the definition at the last refresh. Every plan sets it to `true`, so drift causes an update. Unreachable workers are not compared.",
			},
			"needs_reboot": schema.ListAttribute{
				Computed:            true,
				ElementType:         types.StringType,
				MarkdownDescription: "The names of the machines with a setting that waits for a reboot.",
			},
		},
		Blocks: map[string]schema.Block{
			"timeouts": schema.SingleNestedBlock{Attributes: map[string]schema.Attribute{
				"create": durationAttribute("The time limit for creating the cluster.", defaultCreateTimeout),
				"update": durationAttribute("The time limit for an update. A rollout continues in the cluster afterwards.", defaultUpdateTimeout),
				"read":   durationAttribute("The time limit for a refresh, and for the preview in a plan.", defaultReadTimeout),
			}},
		},
	}
}

func (m clusterModel) timeout(operation, fallback string) time.Duration {
	value, _ := m.Timeouts.Attributes()[operation].(types.String)
	return durationOr(value, fallback)
}

func (m clusterModel) request() machinectl.Request {
	return machinectl.Request{
		ClusterFile:     clusterFile(m.Definition, m.BaseDir),
		Reboot:          m.Reboot.ValueBool(),
		UseStoredCharts: m.UseStoredCharts.ValueBool(),
	}
}

func (m clusterModel) revision() (cluster.Revision, error) {
	revision := cluster.Revision{InstanceIDs: map[string]string{}}
	for name, value := range m.InstanceIDs.Elements() {
		if id, _ := value.(types.String); id.IsUnknown() {
			revision.InstanceIDs[name] = cluster.UnknownID
		} else {
			revision.InstanceIDs[name] = id.ValueString()
		}
	}
	if m.Definition.IsNull() || m.Definition.IsUnknown() {
		return revision, nil
	}
	var err error
	if revision.Definition, err = cluster.Parse(m.Definition.ValueString()); err != nil {
		return revision, err
	}
	return revision, revision.CheckInstanceIDs()
}

func clusterFile(definition, baseDir types.String) machinectl.ClusterFile {
	return machinectl.ClusterFile{Text: definition.ValueString(), BaseDir: cmp.Or(baseDir.ValueString(), ".")}
}

func stringList(items []string) types.List {
	values := make([]attr.Value, len(items))
	for i, item := range items {
		values[i] = types.StringValue(item)
	}
	return types.ListValueMust(types.StringType, values)
}
