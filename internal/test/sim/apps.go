//go:build linux

package main

import (
	"context"
	"fmt"
	"net/http"
	"slices"

	"golang.org/x/sync/errgroup"
)

const (
	replicas         = 2
	appsPerNamespace = 10
)

// object is a JSON object.
type object = map[string]any

// app is a version of a complete app: one with a service, route, config, secret, loaded image and access rule.
type app struct {
	number       int
	version      int
	isAutoscaled bool
}

func (a app) name() string      { return fmt.Sprint("app", a.number) }
func (a app) namespace() string { return fmt.Sprint("team", a.number/appsPerNamespace) }
func (a app) image() string     { return fmt.Sprint(a.name(), ":", a.version) }

// collection returns the path of a kind in the app's namespace.
func (a app) collection(plural string) string {
	return "/v1/namespaces/" + a.namespace() + "/" + plural
}

// path returns the path of the app's object of a kind.
func (a app) path(plural string) string { return a.collection(plural) + "/" + a.name() }

// declare returns the app's object of a kind.
func (a app) declare(plural string) object {
	var spec object

	switch plural {
	case "apps":
		spec = a.newAppSpec()
	case "configs":
		spec = object{"data": object{"level": "info"}}
	case "secrets":
		spec = object{"generate": object{"password": object{}}}
	case "services":
		spec = object{"app": a.name(), "ports": object{"http": object{"port": 80}}}
	case "routes":
		spec = object{"hosts": []string{a.name() + "." + a.namespace() + ".test"}, "service": a.name()}
	case "jobs":
		spec = object{"image": jobImage, "cpu": "20m", "memory": "64Mi", "schedule": "* * * * *"}
	}

	return object{"spec": spec}
}

// jobImage has a name that tells simulated nodes what it does.
const jobImage = "exit-0-after-5s:1"

func (a app) newAppSpec() object {
	env := object{}
	for i := range 10 {
		env[fmt.Sprint("SETTING_", i)] = fmt.Sprintf("value-%d-of-%s", i, a.name())
	}

	spec := object{
		"image":   a.image(),
		"ports":   object{"http": "8080"},
		"cpu":     "20m",
		"memory":  "64Mi",
		"env":     env,
		"configs": object{"LOG_LEVEL": a.name() + "/level"},
		"secrets": object{"PASSWORD": a.name() + "/password"},
		"access":  object{"from": []string{a.namespace() + "/*", "outside"}},
	}
	if a.isAutoscaled {
		spec["scale"] = object{"min": replicas, "max": 2 * replicas, "cpu_percent": 70}
	} else {
		spec["replicas"] = replicas
	}

	return spec
}

// put writes the app's objects of some kinds.
func (c *cluster) put(ctx context.Context, a app, plurals ...string) error {
	for _, plural := range plurals {
		if err := c.client.Call(ctx, http.MethodPut, a.path(plural), nil, a.declare(plural), nil); err != nil {
			return fmt.Errorf("write %s: %w", a.path(plural), err)
		}
	}

	return nil
}

// fill adds apps until the cluster has this many. Services come after their pods are ready, so that each node
// receives their endpoints only once.
func (c *cluster) fill(ctx context.Context, total int) error {
	var added []app
	for number := c.filled; number < total; number++ {
		added = append(added, app{number: number})
	}

	// Interleave the namespaces, because a server takes only one image upload from each namespace at a time.
	slices.SortStableFunc(added, func(a, b app) int { return a.number%appsPerNamespace - b.number%appsPerNamespace })

	for _, step := range []func(context.Context, app) error{
		c.createNamespace,
		func(ctx context.Context, a app) error { return c.put(ctx, a, "configs", "secrets") },
		func(ctx context.Context, a app) error { return c.loadImage(ctx, a, a.image()) },
		c.putApp,
		c.awaitRollout,
		func(ctx context.Context, a app) error { return c.put(ctx, a, "services", "routes") },
		c.awaitCertificate,
	} {
		if err := forEach(ctx, added, step); err != nil {
			return err
		}
	}

	for _, a := range added {
		c.available <- a
	}

	c.filled = total

	return nil
}

// forEach handles many apps at once, so that their writes share commits.
func forEach(ctx context.Context, apps []app, handle func(context.Context, app) error) error {
	workers, ctx := errgroup.WithContext(ctx)
	workers.SetLimit(32)

	for _, a := range apps {
		workers.Go(func() error { return handle(ctx, a) })
	}

	return workers.Wait()
}

// createNamespace creates the namespace of an app, if the app is its first.
func (c *cluster) createNamespace(ctx context.Context, a app) error {
	if a.number%appsPerNamespace != 0 {
		return nil
	}

	spec := object{
		"quota": object{"cpu": "64", "memory": "128Gi", "replicas": 500},
		"allow": object{"hosts": []string{"*." + a.namespace() + ".test"}},
	}

	return c.client.Call(ctx, http.MethodPut, "/v1/namespaces/"+a.namespace(), nil, object{"spec": spec}, nil)
}

func (c *cluster) awaitRollout(ctx context.Context, a app) error {
	return c.await(ctx, a.image()+" is rolled out", func() bool { return c.view.isRolledOut(a) })
}

func (c *cluster) awaitCertificate(ctx context.Context, a app) error {
	return c.await(ctx, "route "+a.name()+" has a certificate", func() bool { return c.view.hasCertificate(a) })
}

// takeApp returns the app that has been left alone longest. Callers must send it back to c.available.
func (c *cluster) takeApp(ctx context.Context) (app, error) {
	select {
	case a := <-c.available:
		return a, nil
	case <-ctx.Done():
		return app{}, ctx.Err()
	}
}

// release loads the next image of an app, calls apply to write the app, and waits for the end of the rollout.
func (c *cluster) release(ctx context.Context, apply func(context.Context, app) error) error {
	a, err := c.takeApp(ctx)
	if err != nil {
		return err
	}

	defer func() { c.available <- a }()

	a.version++

	if err := c.loadImage(ctx, a, a.image()); err != nil {
		return err
	}

	if err := apply(ctx, a); err != nil {
		return err
	}

	return c.awaitRollout(ctx, a)
}

func (c *cluster) putApp(ctx context.Context, a app) error { return c.put(ctx, a, "apps") }
