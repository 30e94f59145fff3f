variable "secrets" {
  type      = string
  ephemeral = true
  sensitive = true
}

provider "machined" {
  secrets = var.secrets
}

ephemeral "machined_kubeconfig" "admin" {
  cluster_id = machined_cluster.this.id
  definition = local.definition
}

# Stands in for a resource of the Kubernetes provider.
resource "terraform_data" "workload" {
  provisioner "local-exec" {
    environment = { CONFIG = ephemeral.machined_kubeconfig.admin.kubeconfig, KUBECONFIG = "../kubeconfig", HOME = ".." }
    command     = <<-EOT
      printf %s "$CONFIG" >"$KUBECONFIG"
      for attempt in 1 2 3 4 5; do kubectl create namespace from-tofu >>../kubectl.log 2>&1 && break; sleep 2; done
    EOT
  }
}
