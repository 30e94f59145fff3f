package provider

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/hashicorp/terraform-plugin-framework/diag"
	"github.com/hashicorp/terraform-plugin-framework/types"
)

const (
	cannotWriteSeed = "Cannot write the seed"

	seedLabel = "CIDATA"
	// seedLabelOffset is the position of the volume label in an ISO 9660 image.
	seedLabelOffset = 16*2048 + 40
)

func (r *enrolmentResource) writeSeed(ctx context.Context, model *enrolmentModel) error {
	model.SeedSHA256 = types.StringNull()
	if model.SeedPath.IsNull() {
		return nil
	}
	file, err := filepath.Abs(model.SeedPath.ValueString())
	if err != nil {
		return err
	}
	if err := checkOverwrite(file); err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	ttl := durationOr(model.TTL, defaultBundleTTL)
	if err := r.client.WriteSeed(ctx, model.Name.ValueString(), ttl, file, model.NetworkConfig.ValueString()); err != nil {
		return err
	}
	content, err := os.ReadFile(file)
	model.SeedSHA256 = types.StringValue(digest(content))
	return err
}

// checkOverwrite allows only a seed to be overwritten, so that a wrong seed_path destroys no data.
func checkOverwrite(name string) error {
	file, err := os.Open(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	defer file.Close()
	label := make([]byte, len(seedLabel))
	if _, err := file.ReadAt(label, seedLabelOffset); err != nil || string(label) != seedLabel {
		return fmt.Errorf("%s exists and is not a seed; choose another seed_path", name)
	}
	return nil
}

// deleteSeed keeps a file with other content. With create_before_destroy, the resource's
// replacement has already written its seed to the same path.
func deleteSeed(model enrolmentModel, diags *diag.Diagnostics) {
	file := model.SeedPath.ValueString()
	content, err := os.ReadFile(file)
	if err == nil && digest(content) == model.SeedSHA256.ValueString() {
		err = os.Remove(file)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		diags.AddWarning("Cannot delete the seed", err.Error()+". Delete the file, because it contains a private key.")
	}
}

func digest(data []byte) string { return fmt.Sprintf("%x", sha256.Sum256(data)) }
