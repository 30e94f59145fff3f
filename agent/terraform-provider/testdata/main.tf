terraform {
  required_providers {
    machined = { source = "machined.internal/machined/machined" }
  }
}

variable "secrets" {
  type      = string
  ephemeral = true
}
variable "names" { default = "cp1,cp2,cp3,w1" }
variable "rebuilt" { default = "" }
variable "dhcp" { default = false }
variable "allow_gone" { default = false }
variable "ttl" { default = "7d" }
variable "timeout" { default = "5m" }
variable "kubeconfig" { default = false }

provider "machined" {
  secrets = var.secrets
}

resource "machined_enrolment" "machine" {
  for_each  = toset(split(",", var.names))
  name      = each.key
  ttl       = var.ttl
  keepers   = { rebuilt = strcontains(var.rebuilt, each.key) }
  seed_path = "seeds/${each.key}.iso"
}

resource "terraform_data" "vm" {
  for_each         = toset(split(",", var.names))
  triggers_replace = [machined_enrolment.machine[each.key].user_data, machined_enrolment.machine[each.key].seed_sha256]

  lifecycle {
    create_before_destroy = true
  }
}

resource "machined_cluster" "this" {
  definition = yamlencode({
    name = "home"
    machines = { for name, vm in terraform_data.vm : name => {
      role    = startswith(name, "cp") ? "controlplane" : "worker"
      address = var.dhcp ? vm.id : name
    } }
  })
  instance_ids = { for name, vm in terraform_data.vm : name => vm.id }
  allow_gone   = var.allow_gone

  timeouts {
    create = var.timeout
  }
}

ephemeral "machined_kubeconfig" "this" {
  count      = var.kubeconfig ? 1 : 0
  cluster_id = machined_cluster.this.id
  definition = machined_cluster.this.definition

  lifecycle {
    postcondition {
      condition     = self.host == "https://api.example" && startswith(self.client_key, "admin")
      error_message = "The kubeconfig was not decoded."
    }
  }
}
