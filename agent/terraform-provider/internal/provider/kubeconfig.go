package provider

import (
	"context"
	"encoding/base64"
	"errors"

	"github.com/hashicorp/terraform-plugin-framework/ephemeral"
	"github.com/hashicorp/terraform-plugin-framework/ephemeral/schema"
	"github.com/hashicorp/terraform-plugin-framework/schema/validator"
	"github.com/hashicorp/terraform-plugin-framework/types"
	"go.yaml.in/yaml/v3"

	"machined/terraform-provider/internal/machinectl"
)

const defaultKubeconfigLifetime = "1h"

type kubeconfigResource struct{ client *machinectl.Client }

type kubeconfigModel struct {
	ClusterID         types.String `tfsdk:"cluster_id"`
	Definition        types.String `tfsdk:"definition"`
	BaseDir           types.String `tfsdk:"base_dir"`
	Lifetime          types.String `tfsdk:"lifetime"`
	Server            types.String `tfsdk:"server"`
	Host              types.String `tfsdk:"host"`
	CACertificate     types.String `tfsdk:"cluster_ca_certificate"`
	ClientCertificate types.String `tfsdk:"client_certificate"`
	ClientKey         types.String `tfsdk:"client_key"`
	Kubeconfig        types.String `tfsdk:"kubeconfig"`
}

func (*kubeconfigResource) Metadata(_ context.Context, _ ephemeral.MetadataRequest, resp *ephemeral.MetadataResponse) {
	resp.TypeName = "machined_kubeconfig"
}

func (*kubeconfigResource) Schema(_ context.Context, _ ephemeral.SchemaRequest, resp *ephemeral.SchemaResponse) {
	resp.Schema = schema.Schema{
		MarkdownDescription: "An ephemeral resource with short-lived admin credentials for the Kubernetes and Helm providers. The credentials are stored in neither the state nor a plan. One control plane must respond.",
		Attributes: map[string]schema.Attribute{
			"cluster_id": schema.StringAttribute{
				Required:            true,
				MarkdownDescription: "The `id` of the `machined_cluster`. The reference delays the request until the cluster exists.",
			},
			"definition": schema.StringAttribute{Required: true, MarkdownDescription: "The `definition` of the `machined_cluster`."},
			"base_dir":   schema.StringAttribute{Optional: true, MarkdownDescription: baseDirDescription},
			"lifetime": schema.StringAttribute{
				Optional:            true,
				MarkdownDescription: "How long the client certificate is valid. It is not renewed during a run. Defaults to `" + defaultKubeconfigLifetime + "`.",
				Validators:          []validator.String{durationValidator{}},
			},
			"server":                 schema.StringAttribute{Optional: true, MarkdownDescription: "An API server URL to use instead of the cluster's endpoint, such as that of a tunnel."},
			"host":                   schema.StringAttribute{Computed: true, MarkdownDescription: "The API server's URL."},
			"cluster_ca_certificate": schema.StringAttribute{Computed: true, MarkdownDescription: "The Kubernetes CA certificates, in PEM format."},
			"client_certificate":     schema.StringAttribute{Computed: true, MarkdownDescription: "The admin certificate, in PEM format."},
			"client_key":             schema.StringAttribute{Computed: true, Sensitive: true, MarkdownDescription: "The admin private key, in PEM format."},
			"kubeconfig":             schema.StringAttribute{Computed: true, Sensitive: true, MarkdownDescription: "The same credentials as the text of a kubeconfig file."},
		},
	}
}

func (r *kubeconfigResource) Configure(_ context.Context, req ephemeral.ConfigureRequest, _ *ephemeral.ConfigureResponse) {
	r.client, _ = req.ProviderData.(*machinectl.Client)
}

func (r *kubeconfigResource) Open(ctx context.Context, req ephemeral.OpenRequest, resp *ephemeral.OpenResponse) {
	diags := &resp.Diagnostics
	var model kubeconfigModel
	if diags.Append(req.Config.Get(ctx, &model)...); diags.HasError() {
		return
	}
	if !failed(diags, "Cannot get a kubeconfig for cluster "+model.ClusterID.ValueString(), r.fetch(ctx, &model)) {
		diags.Append(resp.Result.Set(ctx, model)...)
	}
}

func (r *kubeconfigResource) fetch(ctx context.Context, model *kubeconfigModel) error {
	if r.client == nil {
		return errors.New("the provider configuration has unknown values; first apply the resources that it depends on, with -target")
	}
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	lifetime := durationOr(model.Lifetime, defaultKubeconfigLifetime)
	text, err := r.client.Kubeconfig(ctx, clusterFile(model.Definition, model.BaseDir), lifetime, model.Server.ValueString())
	if err != nil {
		return err
	}
	return model.setCredentials(text)
}

func (m *kubeconfigModel) setCredentials(text machinectl.Secret) error {
	// The parser's own error could quote a key.
	invalid := errors.New("machinectl printed an invalid kubeconfig; use the machinectl from the provider's archive")
	var parsed struct {
		Clusters []struct{ Cluster map[string]string }
		Users    []struct{ User map[string]string }
	}
	if yaml.Unmarshal([]byte(text), &parsed) != nil || len(parsed.Clusters) != 1 || len(parsed.Users) != 1 {
		return invalid
	}
	server, user := parsed.Clusters[0].Cluster, parsed.Users[0].User
	for field, encoded := range map[*types.String]string{
		&m.CACertificate:     server["certificate-authority-data"],
		&m.ClientCertificate: user["client-certificate-data"],
		&m.ClientKey:         user["client-key-data"],
	} {
		decoded, err := base64.StdEncoding.DecodeString(encoded)
		if err != nil || len(decoded) == 0 {
			return invalid
		}
		*field = types.StringValue(string(decoded))
	}
	m.Host, m.Kubeconfig = types.StringValue(server["server"]), types.StringValue(string(text))
	return nil
}
