package provider

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/hashicorp/terraform-plugin-framework/providerserver"
	"github.com/hashicorp/terraform-plugin-go/tfprotov6"
)

func TestReferencePagesAreCurrent(t *testing.T) {
	server := providerserver.NewProtocol6(New("test")())()
	schemas, err := server.GetProviderSchema(t.Context(), &tfprotov6.GetProviderSchemaRequest{})
	if err != nil || len(schemas.Diagnostics) > 0 {
		t.Fatalf("invalid schema: %v %+v", err, schemas)
	}
	pages := map[string]string{"provider": referencePage("Provider configuration", schemas.Provider.Block)}
	for _, group := range []map[string]*tfprotov6.Schema{schemas.ResourceSchemas, schemas.EphemeralResourceSchemas} {
		for name, object := range group {
			pages[strings.TrimPrefix(name, "machined_")] = referencePage(name, object.Block)
		}
	}
	for name, page := range pages {
		file := "../../../../docs/terraform/" + name + ".md"
		if os.Getenv("UPDATE_DOCS") != "" {
			if err := os.WriteFile(file, []byte(page), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		if stored, _ := os.ReadFile(file); string(stored) != page {
			t.Errorf("docs/terraform/%s.md is outdated; run .ci/just regenerate", name)
		}
	}
}

func referencePage(title string, block *tfprotov6.SchemaBlock) string {
	page := "# " + title + "\n\n<!-- Generated from the provider's schema by `.ci/just regenerate`. -->\n\n" +
		block.Description + "\n\nFor examples, see [Manage a cluster with Terraform or OpenTofu](guide.md).\n" +
		attributeTable("Arguments", block, false)
	for _, nested := range block.BlockTypes {
		page += attributeTable("The "+nested.TypeName+" block", nested.Block, false)
	}
	return page + attributeTable("Read-only attributes", block, true)
}

func attributeTable(title string, block *tfprotov6.SchemaBlock, computed bool) string {
	typeName := strings.NewReplacer("tftypes.", "", "[", "(", "]", ")")
	var rows string
	for _, attribute := range block.Attributes {
		kind := strings.ToLower(typeName.Replace(attribute.Type.String()))
		if attribute.Required {
			kind += ", required"
		}
		if attribute.Sensitive {
			kind += ", sensitive"
		}
		if attribute.Computed == computed {
			rows += fmt.Sprintf("| `%s` | %s | %s |\n", attribute.Name, kind, attribute.Description)
		}
	}
	if rows == "" {
		return ""
	}
	return "\n## " + title + "\n\n| Name | Type | Description |\n|---|---|---|\n" + rows
}
