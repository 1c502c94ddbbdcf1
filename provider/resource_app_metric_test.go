//go:build !race

package provider_test

import "testing"

const queueStack = `
variable "queue" { default = "queue" }
variable "port" { default = "metrics" }
variable "gauge" { default = "tasks" }
variable "follows" { default = null }
variable "deadline" { default = null }

resource "clusterd_app" "queue" {
  name   = var.queue
  image  = "redis:7"
  ports  = { (var.port) = 9121 }
  update = { healthy_for = "0s" }
}
resource "clusterd_app" "other" {
  name     = "other"
  image    = "nginx:1"
  replicas = 0
}
resource "terraform_data" "source" { # unknown in the first plan
  input = clusterd_app.queue.name
}
locals {
  source = var.follows != null ? var.follows : terraform_data.source.output
}
resource "clusterd_app" "worker" {
  name   = "worker"
  image  = "worker:1"
  update = { healthy_for = "0s", deadline = var.deadline }
  scale = {
    min    = var.follows == "worker" ? 1 : 0
    max    = 3
    metric = { app = local.source, name = var.gauge, per_pod = 10 }
  }
}
`

// testMetric checks that plans and applies name what keeps an app from following its gauge, and nothing else.
func testMetric(t *testing.T, shared *cluster) {
	c := startImitatingCluster(t, shared)
	w := newWorkspace(t, c.provider(), c.Env())
	w.write("main.tf", queueStack)
	w.applyWithoutWarnings()

	w.expect(0, "plan -var=follows=other", "App other has no TCP port named metrics")
	w.expect(0, "plan -var=follows=worker", "App worker has no TCP port named metrics")
	w.expect(0, "plan -var=port=http", "Changing app default/queue breaks app default/worker")
	w.expect(0, "plan -var=queue=renamed -var=follows=queue", "Deleting app default/queue breaks app default/worker")
	w.expect(1, "apply -auto-approve -var=gauge=absent -var=deadline=1s",
		"its metrics have no absent", "Correct app, name or labels of scale.metric")

	w.runWithoutWarnings("destroy", "-auto-approve")
}
