package provider

import (
	"cmp"
	"context"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/terraform-plugin-framework/resource/schema"
	"github.com/hashicorp/terraform-plugin-framework/schema/validator"
	"github.com/hashicorp/terraform-plugin-framework/types"
)

// durationAttribute describes an optional duration and its default.
func durationAttribute(description, fallback string) schema.StringAttribute {
	return schema.StringAttribute{
		Optional:            true,
		MarkdownDescription: description + " Defaults to `" + fallback + "`.",
		Validators:          []validator.String{durationValidator{}},
	}
}

// durationOr returns the value of a validated attribute, or the fallback if it is null or unknown.
func durationOr(value types.String, fallback string) time.Duration {
	duration, _ := parseDuration(cmp.Or(value.ValueString(), fallback))
	return duration
}

// parseDuration accepts Go's syntax, and whole days as machinectl does.
func parseDuration(text string) (time.Duration, bool) {
	if number, isDays := strings.CutSuffix(text, "d"); isDays {
		days, err := strconv.ParseUint(number, 10, 16)
		return time.Duration(days) * 24 * time.Hour, err == nil && days > 0
	}
	duration, err := time.ParseDuration(text)
	return duration, err == nil && duration >= time.Second
}

type durationValidator struct{}

func (durationValidator) Description(context.Context) string {
	return "Use a duration of at least one second, such as 90s, 15m, 1h30m or 7d."
}

func (v durationValidator) MarkdownDescription(ctx context.Context) string { return v.Description(ctx) }

func (v durationValidator) ValidateString(ctx context.Context, req validator.StringRequest, resp *validator.StringResponse) {
	if req.ConfigValue.IsNull() || req.ConfigValue.IsUnknown() {
		return
	}
	if _, isValid := parseDuration(req.ConfigValue.ValueString()); !isValid {
		resp.Diagnostics.AddAttributeError(req.Path, "Invalid duration", v.Description(ctx))
	}
}
