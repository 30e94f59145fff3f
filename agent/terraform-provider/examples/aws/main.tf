# NOT RUN: this example has not been run against AWS.
# It creates three control planes, a worker and a public load balancer in one zone. Import the image as
# docs/clouds/aws.md describes, and create the secrets as docs/terraform/guide.md describes.

terraform {
  required_version = ">= 1.11"
  required_providers {
    machined = { source = "machined.internal/machined/machined" }
    aws      = { source = "hashicorp/aws", version = "~> 6.0" }
  }
}

variable "image" {
  description = "The ID of the AMI with the release's disk. Its boot mode must be uefi."
  type        = string
}

variable "zone" {
  description = "The availability zone, such as eu-central-1a"
  type        = string
}

variable "admin_subnets" {
  description = "The subnets that may reach the machine API. They must include the computer that applies."
  type        = list(string)
}

locals {
  network = "10.0.0.0/16"

  # To replace a machine, add one with a new name and address, and delete the old entry.
  machines = {
    cp1 = { role = "controlplane", node_ip = "10.0.0.11" }
    cp2 = { role = "controlplane", node_ip = "10.0.0.12" }
    cp3 = { role = "controlplane", node_ip = "10.0.0.13" }
    w1  = { role = "worker", node_ip = "10.0.0.21" }
  }
}

provider "machined" {
  secrets_file = "${path.module}/secrets.yaml.age"
}

resource "machined_enrolment" "machine" {
  for_each = local.machines
  name     = each.key
}

# Set AWS_REGION and your credentials.
provider "aws" {}

resource "aws_vpc" "shop" {
  cidr_block = local.network
}

resource "aws_subnet" "shop" {
  vpc_id                  = aws_vpc.shop.id
  availability_zone       = var.zone
  cidr_block              = "10.0.0.0/24"
  map_public_ip_on_launch = true
}

# The load balancer has its own subnet, so that it cannot take a machine's address.
resource "aws_subnet" "load_balancer" {
  vpc_id            = aws_vpc.shop.id
  availability_zone = var.zone
  cidr_block        = "10.0.1.0/24"
}

resource "aws_internet_gateway" "shop" {
  vpc_id = aws_vpc.shop.id
}

resource "aws_route" "internet" {
  route_table_id         = aws_vpc.shop.main_route_table_id
  destination_cidr_block = "0.0.0.0/0"
  gateway_id             = aws_internet_gateway.shop.id
}

resource "aws_security_group" "shop" {
  name   = "shop"
  vpc_id = aws_vpc.shop.id

  ingress {
    description = "Machine API"
    protocol    = "tcp"
    from_port   = 50000
    to_port     = 50000
    cidr_blocks = var.admin_subnets
  }
  ingress {
    description = "Kubernetes API, from the load balancer"
    protocol    = "tcp"
    from_port   = 6443
    to_port     = 6443
    cidr_blocks = [aws_subnet.load_balancer.cidr_block]
  }
  ingress {
    description = "Traffic between machines"
    protocol    = "-1"
    from_port   = 0
    to_port     = 0
    self        = true
  }
  egress {
    protocol    = "-1"
    from_port   = 0
    to_port     = 0
    cidr_blocks = ["0.0.0.0/0"]
  }
}

resource "aws_instance" "machine" {
  for_each               = local.machines
  ami                    = var.image
  instance_type          = "m6i.large"
  subnet_id              = aws_subnet.shop.id
  private_ip             = each.value.node_ip
  vpc_security_group_ids = [aws_security_group.shop.id]
  user_data              = machined_enrolment.machine[each.key].user_data
  tags                   = { Name = each.key }

  metadata_options {
    http_tokens = "required"
    # Keeps the user data from pods, except those on the host network.
    http_put_response_hop_limit = 1
  }

  lifecycle {
    # Destroys a removed instance only after its node has been drained.
    create_before_destroy = true
    # These apply only to new instances. A new type would stop all instances at once, without a drain.
    ignore_changes = [ami, instance_type, user_data]
  }
}

resource "aws_lb" "api" {
  name               = "shop"
  load_balancer_type = "network"
  subnets            = [aws_subnet.load_balancer.id]

  depends_on = [aws_route.internet]
}

resource "aws_lb_target_group" "api" {
  name     = "shop"
  vpc_id   = aws_vpc.shop.id
  protocol = "TCP"
  port     = 6443
  # Connections then come from the load balancer's subnet, which the security group admits.
  preserve_client_ip = false

  health_check {
    protocol            = "HTTPS"
    path                = "/readyz"
    interval            = 5
    timeout             = 3
    healthy_threshold   = 2
    unhealthy_threshold = 2
  }
}

resource "aws_lb_target_group_attachment" "api" {
  for_each         = { for name, machine in local.machines : name => machine if machine.role == "controlplane" }
  target_group_arn = aws_lb_target_group.api.arn
  target_id        = aws_instance.machine[each.key].id
}

resource "aws_lb_listener" "api" {
  load_balancer_arn = aws_lb.api.arn
  protocol          = "TCP"
  port              = 6443

  default_action {
    type             = "forward"
    target_group_arn = aws_lb_target_group.api.arn
  }
}

resource "machined_cluster" "shop" {
  base_dir = path.module
  definition = yamlencode({
    apiVersion = "machined/v1"
    kind       = "Cluster"
    name       = "shop"
    config = {
      machine = { nodeAddress = { subnets = [local.network] } }
      cluster = {
        controlPlaneEndpoint = aws_lb.api.dns_name
        kubernetesVersion    = "v1.37"
        networkAddon         = { type = "bridge", tunnel = "wireguard" }
        nodeLoadBalancer     = true
      }
    }
    machines = { for name, machine in local.machines : name => {
      role    = machine.role
      address = aws_instance.machine[name].public_ip
      nodeIP  = machine.node_ip
    } }
  })
  instance_ids = { for name, vm in aws_instance.machine : name => vm.id }

  depends_on = [aws_lb_listener.api, aws_lb_target_group_attachment.api]
}

output "cluster_file" {
  value = machined_cluster.shop.definition
}
