variable "machines" {
  type = map(object({ role = string, address = string, generation = number }))
}

resource "machined_enrolment" "machine" {
  for_each = var.machines
  name     = each.key
  keepers  = { generation = each.value.generation }
}

# Stands in for a VM whose address is unknown until it exists. The test boots a machine with an empty disk for each
# file in ../boot, and then deletes the file.
resource "terraform_data" "vm" {
  for_each         = var.machines
  input            = each.value.address
  triggers_replace = machined_enrolment.machine[each.key].user_data

  provisioner "local-exec" {
    environment = { NAME = each.key, BUNDLE = machined_enrolment.machine[each.key].user_data }
    command     = <<-EOT
      printf %s "$BUNDLE" >"../$NAME.bundle" && mv "../$NAME.bundle" "../boot/$NAME" || exit 1
      while [ -e "../boot/$NAME" ]; do sleep 0.2; done
    EOT
  }

  lifecycle {
    create_before_destroy = true
  }
}

locals {
  definition = yamlencode({
    apiVersion = "machined/v1"
    kind       = "Cluster"
    name       = "demo"
    config     = ["patch.yaml"]
    machines = {
      for name, machine in var.machines : name => { role = machine.role, address = terraform_data.vm[name].output }
    }
  })
}

resource "machined_cluster" "this" {
  definition        = local.definition
  base_dir          = path.module
  instance_ids      = { for name, vm in terraform_data.vm : name => vm.id }
  wait_for_machines = "1m"
}

output "definition" {
  value = local.definition
}
