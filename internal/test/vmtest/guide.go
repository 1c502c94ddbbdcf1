package main

import (
	"errors"
	"fmt"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// s.check retries a function until it succeeds. s.checkNow records the result of a single attempt. s.follow runs the
// commands below a heading of the guide.

// answer is the content of the page in the image nginx:1.0.
const answer = "answered"

// install makes the machine a server and a node, as described in the guide.
func (s *suite) install() error {
	// The guide expects these files on the machine.
	if _, err := s.run("ln -s /mnt/nginx.tar . && ln -s /mnt/terraform /mnt/tofu /usr/local/bin/"); err != nil {
		return err
	}

	if err := s.startSite(); err != nil {
		return err
	}

	s.checkNow("the machine has neither Go nor clusterd", s.succeeds("! command -v go clusterd nodeagent | grep .")())
	s.began = time.Now()

	if err := s.followInstallation("Add the apt repository"); err != nil {
		return err
	}

	if err := s.follow("Install the packages"); err != nil {
		return err
	}

	s.checkNow("the packages come from the signed repository",
		s.prints("apt-cache policy clusterd nodeagent", "Installed: "+firstVersion, siteURL+"/apt stable/main")())
	s.check("systemd accepts the units", s.succeeds("systemd-analyze verify clusterd.service nodeagent.service"))

	if err := s.createCluster(); err != nil {
		return err
	}

	if err := s.follow("Start the node"); err != nil {
		return err
	}

	if !s.check("the server is also a node", s.checkNodeIsReady) {
		return errors.New("the other steps need a node")
	}

	s.check("the logs of the server and the node can be read", func() error {
		return s.followGuide("troubleshooting.md", "Logs of servers and nodes")
	})

	return nil
}

// createCluster starts the first server of a new cluster, and gives the operator its address and token.
func (s *suite) createCluster() error {
	s.cluster = nil // makes connect create a client for the new cluster

	if err := s.follow("Start the server"); err != nil {
		return err
	}

	s.check("the server creates a cluster", s.succeeds("test -s /var/lib/clusterd/server/admin.token"))

	return s.follow("Use the cluster")
}

// checkNodeIsReady returns nil if the machine's node accepts pods.
func (s *suite) checkNodeIsReady() error {
	if err := s.connect(); err != nil {
		return err
	}

	node, err := client.Of(s.cluster, api.Nodes).Get(s.ctx, "", "s1")
	if err != nil {
		return err
	}

	if health := node.Status.Health; !health.Schedulable() {
		return fmt.Errorf("the node is %s: %s", health.Verdict, health.Message)
	}

	return nil
}

// testFirstApp applies the guide's Terraform file.
func (s *suite) testFirstApp() error {
	s.check("an image loads from a file", s.succeeds("clusterd image load -A nginx.tar"))

	if !s.machine.isNative() {
		return s.putFirstApp()
	}

	s.checkNow("Terraform gets the settings for the mirror", s.followInstallation("Get the provider from the mirror"))
	s.checkNow("Terraform applies the first app", s.follow("A first app"))

	err := s.follow("A first route")
	s.checkNow("the app answers by HTTPS", err)

	if err == nil && !s.began.IsZero() { // began is zero if this run has skipped install
		fmt.Printf("      from the bare machine to an HTTPS answer: %s\n", time.Since(s.began).Round(time.Second))
	}

	s.check("the app runs", s.runs("default", "hello"))
	s.check("a second plan is empty", s.prints("terraform plan -no-color", "No changes"))
	s.check("the app responds on its node port", s.serves)

	// The next steps expect no edge, until the step "network" declares the route again.
	s.checkNow("Terraform removes the route", s.succeeds("rm route.tf && terraform apply -auto-approve")())
	s.check("the edge stops without routes", s.succeeds("! pgrep -x nodeagent-edge"))

	return nil
}

// putFirstApp creates the objects of the guide's Terraform file on a machine that has no Terraform.
func (s *suite) putFirstApp() error {
	app := api.AppSpec{Replicas: new(2)}
	app.Image = "nginx:1.0"
	app.Ports = map[string]api.Port{"http": "80"}
	app.Health = &api.Health{HTTP: "/"}

	service := &api.Service{Meta: api.Meta{Namespace: "default", Name: "hello"}}
	service.Spec.App = "hello"
	service.Spec.Ports = map[string]api.ServicePort{"http": {Port: 80, NodePort: new(30081)}}

	if err := errors.Join(s.putApp("default", "hello", app), put(s, api.Services, service)); err != nil {
		return err
	}

	s.check("the app runs", s.runs("default", "hello"))
	s.check("the app responds on its node port", s.serves)

	return nil
}

// serves returns nil if the first app responds on its node port.
func (s *suite) serves() error {
	return s.prints("curl -sS -m 5 http://10.0.0.1:30081/", answer)()
}
