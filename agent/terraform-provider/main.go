// Command terraform-provider-machined manages machined clusters from Terraform and OpenTofu.
package main

import (
	"context"
	"log"

	"github.com/hashicorp/terraform-plugin-framework/providerserver"

	"machined/terraform-provider/internal/provider"
)

// version is set by package.sh.
var version = "dev"

func main() {
	options := providerserver.ServeOpts{Address: provider.SourceAddress}
	if err := providerserver.Serve(context.Background(), provider.New(version), options); err != nil {
		log.Fatal(err)
	}
}
