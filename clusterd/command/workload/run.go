package workload

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/hclprint"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// runOptions are the flags of clusterd run.
type runOptions struct {
	name     string
	port     string
	env      []string
	replicas int
}

func (c commands) newRunCommand() *cobra.Command {
	var opts runOptions

	cmd := &cobra.Command{
		Use:   "run <image> [flags] [-- <argument>…]",
		Short: "Run an image as a new app, and print the Terraform configuration for it",
		Long: `Run an image as a new app, wait until it is healthy, and print the Terraform
configuration that keeps it. With --port, the app also gets a service. Each VOLUME of the
image gets a volume of 1Gi. Such an image is refused with more than one replica.

The configuration imports the running app, so the first terraform apply restarts nothing.
It is the only output on stdout. Arguments after -- replace those of the image.`,
		Example: `  clusterd run nginx:1.27 --port 80
  clusterd run redis:7 --name cache --port 6379 -- --maxmemory 100mb
  clusterd run nginx:1.27 --port 80 > web.tf`,
		Args: func(cmd *cobra.Command, args []string) error {
			switch dash := cmd.ArgsLenAtDash(); {
			case len(args) == 0 || dash == 0:
				return errors.New("no image to run: name one, such as nginx:1.27")
			case len(args) > 1 && dash != 1:
				return fmt.Errorf("unexpected argument %q: put the arguments of the program after --", args[1])
			case slices.Contains([]string{".nomad", ".hcl", ".json"}, path.Ext(args[0])): // as in nomad run
				return fmt.Errorf("%q is a file: name an image, such as nginx:1.27", args[0])
			}

			return nil
		},
		RunE: c.RunWithClient(func(ctx context.Context, cl *client.Client, args []string) error {
			app, svc, err := opts.build(c.Cluster.Namespace(), args[0], args[1:])
			if err != nil {
				return cli.Usage(err)
			}

			return c.runNewApp(ctx, cl, app, svc)
		}),
	}

	f := cmd.Flags()
	f.StringVar(&opts.name, "name", "", "name of the app and its service (default: that of the image)")
	f.StringVar(&opts.port, "port", "", "port on which the program listens, such as 80 or 53/udp")
	f.StringArrayVarP(&opts.env, "env", "e", nil, "environment variable as NAME=VALUE; can be repeated")
	f.IntVar(&opts.replicas, "replicas", 1, "number of pods")

	return c.WithNoWait(cmd)
}

// invalidInName matches what image names may contain, but names of apps may not.
var invalidInName = regexp.MustCompile(`[^a-z0-9]+`)

// chooseName returns the value of --name, or else a name that is derived from the image.
func (o runOptions) chooseName(image string) (string, error) {
	ref, err := api.ParseImage(image)
	if err != nil {
		return "", err
	}

	if o.name != "" {
		if err := api.CheckName(o.name); err != nil {
			return "", fmt.Errorf("--name: %w", err)
		}

		return o.name, nil
	}

	name := strings.Trim(invalidInName.ReplaceAllString(path.Base(ref.Repository), "-"), "-")
	if api.CheckName(name) != nil {
		return "", fmt.Errorf("the name of image %s cannot be the name of an app: set --name", image)
	}

	return name, nil
}

// build returns the app and its service, which is nil without a port.
func (o runOptions) build(namespace, image string, args []string) (*api.App, *api.Service, error) {
	name, err := o.chooseName(image)
	if err != nil {
		return nil, nil, err
	}

	meta := api.Meta{Name: name, Namespace: namespace}

	app := &api.App{
		Kind: api.Apps.Name,
		Meta: meta,
		Spec: api.AppSpec{
			PodTemplate: api.PodTemplate{Container: api.Container{Image: image, Program: api.Program{Args: args}}},
		},
	}

	// The default stays out of the spec, and so out of the printed configuration.
	if o.replicas != 1 {
		app.Spec.Replicas = &o.replicas
	}

	for i, variable := range o.env {
		key, value, hasValue := strings.Cut(variable, "=")
		if !hasValue || key == "" {
			return nil, nil, fmt.Errorf("invalid --env number %d: use NAME=VALUE", i+1) // it may be a password
		}

		if app.Spec.Env == nil {
			app.Spec.Env = map[string]string{}
		}

		app.Spec.Env[key] = value
	}

	if o.port == "" {
		return app, nil, nil
	}

	port := api.Port(o.port)

	number, protocol, err := port.Parse()
	if err != nil {
		return nil, nil, fmt.Errorf("--port: %w", err)
	}

	// A port needs a name, so the only one is named after its protocol. The default, tcp, stays out of the service.
	app.Spec.Ports = map[string]api.Port{protocol: port}
	servicePort := api.ServicePort{Port: number}
	if protocol != "tcp" {
		servicePort.Protocol = protocol
	}

	return app, &api.Service{
		Kind: api.Services.Name,
		Meta: meta,
		Spec: api.ServiceSpec{App: name, Ports: map[string]api.ServicePort{protocol: servicePort}},
	}, nil
}

// runNewApp creates an app and its service in one transaction, waits for the rollout,
// and prints how to reach and keep the app.
func (c commands) runNewApp(ctx context.Context, cl *client.Client, app *api.App, svc *api.Service) error {
	objects := []api.Any{app}
	if svc != nil {
		objects = append(objects, svc)
	}

	err := createAll(ctx, cl, objects)
	for err != nil && mountImageVolume(app, err) {
		err = createAll(ctx, cl, objects)
	}

	if err != nil {
		return explainRejection(err)
	}

	for _, name := range app.Spec.VolumeNames(1) {
		fmt.Fprintf(c.Err, "The image keeps data, so the app gets the volume %s. It outlives the app.\n", name)
	}

	created, err := client.Of(cl, api.Apps).Get(ctx, app.Meta.Namespace, app.Meta.Name)
	if err != nil {
		return err
	}

	namespaceFlag := c.formatNamespaceFlag()

	a := &appCommand{Env: c.Env, client: cl, app: created, result: c.Err}
	if err := a.followGeneration(ctx, created); err != nil {
		// The hint is for a failed rollout, not for a user who has interrupted the wait.
		if ctx.Err() == nil {
			err = fmt.Errorf("%w\n%s still exists. To remove it: %s",
				err, created.Ref(), formatRemoval(svc, app, namespaceFlag))
		}

		return err
	}

	if svc != nil {
		c.printAddress(svc, namespaceFlag)
	}

	fmt.Fprintf(c.Err,
		"To remove it: %s\nTo keep it, save this configuration in a .tf file, and run terraform apply:\n\n",
		formatRemoval(svc, app, namespaceFlag))

	return hclprint.Print(c.Out, objects, hclprint.Options{Imports: true})
}

// createAll creates objects in one transaction.
func createAll(ctx context.Context, cl *client.Client, objects []api.Any) error {
	var writes []api.BatchWrite
	for _, o := range objects {
		b, err := json.Marshal(o)
		if err != nil {
			return err
		}

		writes = append(writes, api.BatchWrite{Create: b})
	}

	_, err := cl.Batch(ctx, writes)

	return err
}

// explainRejection rewrites an error of createAll for users, who know nothing of the batch and its paths writes[i].
func explainRejection(err error) error {
	e, _ := errors.AsType[*api.Error](err)
	if e == nil || len(e.Fields) == 0 {
		return err
	}

	lines := []string{"nothing was created:"}

	for _, f := range e.Fields {
		if _, field, isOfField := strings.Cut(f.Path, "."); isOfField {
			f.Message = field + ": " + f.Message
		}

		lines = append(lines, f.Message)
	}

	return api.Errorf(e.Code, "%s", strings.Join(lines, "\n  "))
}

// mountImageVolume gives the app a volume if the cluster has refused it for a VOLUME without a mount, and reports
// whether it has. So the data is kept, as by docker run.
func mountImageVolume(app *api.App, refusal error) (isMounted bool) {
	// Each replica would get its own data. The refusal says so, and how they can share a volume.
	if api.Deref(app.Spec.Replicas) > 1 {
		return false
	}

	e, _ := errors.AsType[*api.Error](refusal)

	for _, f := range api.Deref(e).Fields {
		if _, exists := app.Spec.Mounts[f.Unmounted]; f.Unmounted == "" || exists {
			continue
		}

		suffix := fmt.Sprint("-data", len(app.Spec.Mounts)+1)
		if app.Spec.Mounts == nil {
			suffix = "-data"
			app.Spec.Mounts = map[string]api.Mount{}
		}

		volume := api.Label(app.Meta.Name, suffix)

		app.Spec.Stateful = &api.Stateful{}
		app.Spec.Mounts[f.Unmounted] = api.Mount{Volume: volume, Size: "1Gi", FromImage: new(true)}

		return true
	}

	return false
}

// formatRemoval returns the command that removes what clusterd run has created.
func formatRemoval(svc *api.Service, app *api.App, namespaceFlag string) string {
	text := "clusterd delete app/" + app.Meta.Name + namespaceFlag
	if svc != nil {
		text += " && clusterd delete service/" + svc.Meta.Name + namespaceFlag
	}

	return text
}

// printAddress prints how pods and this machine reach a service.
func (c commands) printAddress(svc *api.Service, namespaceFlag string) {
	for protocol, p := range svc.Spec.Ports {
		fmt.Fprintf(c.Err, "Address in the cluster: %s:%d\n",
			api.ServiceDNSName(svc.Meta.Namespace, svc.Meta.Name), p.Port)

		if protocol != "tcp" {
			continue // port-forward supports only TCP
		}

		local := p.Port
		if local < 1024 { // only root may listen there
			local += 8000
		}

		fmt.Fprintf(c.Err, "To reach it from here: clusterd port-forward app/%s %d:%d%s\n",
			svc.Spec.App, local, p.Port, namespaceFlag)
	}
}
