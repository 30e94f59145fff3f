package provider

import (
	"context"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"time"

	"github.com/hashicorp/terraform-plugin-framework/path"
	"github.com/hashicorp/terraform-plugin-framework/resource"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema/mapplanmodifier"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema/planmodifier"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema/stringplanmodifier"
	"github.com/hashicorp/terraform-plugin-framework/types"
)

const defaultBundleTTL = "7d"

type enrolmentResource struct{ configuredResource }

type enrolmentModel struct {
	ID            types.String `tfsdk:"id"`
	Name          types.String `tfsdk:"name"`
	TTL           types.String `tfsdk:"ttl"`
	Keepers       types.Map    `tfsdk:"keepers"`
	SeedPath      types.String `tfsdk:"seed_path"`
	NetworkConfig types.String `tfsdk:"network_config"`
	UserData      types.String `tfsdk:"user_data"`
	ExpiresAt     types.String `tfsdk:"expires_at"`
	SeedSHA256    types.String `tfsdk:"seed_sha256"`
}

func (*enrolmentResource) Metadata(_ context.Context, _ resource.MetadataRequest, resp *resource.MetadataResponse) {
	resp.TypeName = "machined_enrolment"
}

func (*enrolmentResource) Schema(_ context.Context, _ resource.SchemaRequest, resp *resource.SchemaResponse) {
	stable := []planmodifier.String{stringplanmodifier.UseStateForUnknown()}
	resp.Schema = schema.Schema{
		MarkdownDescription: "Issues the enrolment bundle with which a new VM proves its name. **The bundle has a private key and is stored in the state.** It has no machine config and no CA key. Only a change of `name` or `keepers` renews it, so its expiry or a CA rotation never replaces a VM.",
		Attributes: map[string]schema.Attribute{
			"name": schema.StringAttribute{
				Required:            true,
				MarkdownDescription: "The machine's name in the cluster's definition.",
				PlanModifiers:       []planmodifier.String{stringplanmodifier.RequiresReplace()},
			},
			"keepers": schema.MapAttribute{
				Optional:            true,
				ElementType:         types.StringType,
				MarkdownDescription: "Arbitrary values whose change issues a new bundle. Change one when you replace the VM.",
				PlanModifiers:       []planmodifier.Map{mapplanmodifier.RequiresReplace()},
			},
			"ttl": durationAttribute("How long the bundle is valid. A change applies to the next bundle.", defaultBundleTTL),
			"seed_path": schema.StringAttribute{
				Optional:            true,
				MarkdownDescription: "The path of a NoCloud seed ISO to write, which gets a separate bundle for the same name. The seed is rewritten if this path or `network_config` changes, but not if the file is missing. It is deleted with the resource.",
			},
			"network_config": schema.StringAttribute{
				Optional:            true,
				MarkdownDescription: "The text of a cloud-init `network-config`, version 1 or 2, for the seed. Requires `seed_path`. By default, the machine uses DHCP.",
			},
			"id": schema.StringAttribute{
				Computed:            true,
				MarkdownDescription: "A short digest of the bundle's certificate, for use in the names of VMs and files.",
				PlanModifiers:       stable,
			},
			"user_data": schema.StringAttribute{
				Computed:            true,
				Sensitive:           true,
				MarkdownDescription: "The bundle, to pass to the VM as its user data.",
				PlanModifiers:       stable,
			},
			"expires_at": schema.StringAttribute{
				Computed:            true,
				MarkdownDescription: "When `user_data` expires, in RFC 3339 format. An enrolled machine no longer needs its bundle.",
				PlanModifiers:       stable,
			},
			"seed_sha256": schema.StringAttribute{Computed: true, MarkdownDescription: "The SHA-256 digest of the seed, if there is one."},
		},
	}
}

func (*enrolmentResource) ValidateConfig(ctx context.Context, req resource.ValidateConfigRequest, resp *resource.ValidateConfigResponse) {
	var config enrolmentModel
	resp.Diagnostics.Append(req.Config.Get(ctx, &config)...)
	if config.NetworkConfig.ValueString() != "" && config.SeedPath.IsNull() {
		resp.Diagnostics.AddAttributeError(path.Root("network_config"), "Missing seed_path",
			"Only a seed can hold network settings. Set seed_path, or pass the settings to the hypervisor beside user_data.")
	}
}

// ModifyPlan keeps the digest of a seed that is not rewritten, because a VM may depend on it.
func (*enrolmentResource) ModifyPlan(ctx context.Context, req resource.ModifyPlanRequest, resp *resource.ModifyPlanResponse) {
	if req.State.Raw.IsNull() || req.Plan.Raw.IsNull() {
		return
	}
	var state, plan enrolmentModel
	resp.Diagnostics.Append(req.State.Get(ctx, &state)...)
	resp.Diagnostics.Append(req.Plan.Get(ctx, &plan)...)
	if plan.SeedPath.Equal(state.SeedPath) && plan.NetworkConfig.Equal(state.NetworkConfig) {
		resp.Diagnostics.Append(resp.Plan.SetAttribute(ctx, path.Root("seed_sha256"), state.SeedSHA256)...)
	}
}

func (r *enrolmentResource) Create(ctx context.Context, req resource.CreateRequest, resp *resource.CreateResponse) {
	diags := &resp.Diagnostics
	var plan enrolmentModel
	if diags.Append(req.Plan.Get(ctx, &plan)...); diags.HasError() {
		return
	}
	if failed(diags, "Cannot issue the enrolment bundle", r.issueBundle(ctx, &plan)) || failed(diags, cannotWriteSeed, r.writeSeed(ctx, &plan)) {
		return
	}
	diags.Append(resp.State.Set(ctx, plan)...)
}

// Read ignores an expired bundle and a missing seed. Renewing either could replace a healthy VM.
func (*enrolmentResource) Read(context.Context, resource.ReadRequest, *resource.ReadResponse) {}

func (r *enrolmentResource) Update(ctx context.Context, req resource.UpdateRequest, resp *resource.UpdateResponse) {
	diags := &resp.Diagnostics
	var state, plan enrolmentModel
	diags.Append(req.State.Get(ctx, &state)...)
	if diags.Append(req.Plan.Get(ctx, &plan)...); diags.HasError() {
		return
	}
	if plan.SeedSHA256.IsUnknown() {
		if failed(diags, cannotWriteSeed, r.writeSeed(ctx, &plan)) {
			return
		}
		deleteSeed(state, diags)
	}
	diags.Append(resp.State.Set(ctx, plan)...)
}

func (*enrolmentResource) Delete(ctx context.Context, req resource.DeleteRequest, resp *resource.DeleteResponse) {
	var state enrolmentModel
	if resp.Diagnostics.Append(req.State.Get(ctx, &state)...); !resp.Diagnostics.HasError() {
		deleteSeed(state, &resp.Diagnostics)
	}
}

func (r *enrolmentResource) issueBundle(ctx context.Context, model *enrolmentModel) error {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	bundle, err := r.client.EnrolmentBundle(ctx, model.Name.ValueString(), durationOr(model.TTL, defaultBundleTTL))
	if err != nil {
		return err
	}
	for block, rest := pem.Decode([]byte(bundle)); block != nil; block, rest = pem.Decode(rest) {
		if certificate, err := x509.ParseCertificate(block.Bytes); err == nil && !certificate.IsCA {
			model.ID = types.StringValue(digest(certificate.Raw)[:12])
			model.ExpiresAt = types.StringValue(certificate.NotAfter.UTC().Format(time.RFC3339))
			model.UserData = types.StringValue(string(bundle))
			return nil
		}
	}
	return errors.New("machinectl printed a bundle without a machine certificate; use the machinectl from the provider's archive")
}
