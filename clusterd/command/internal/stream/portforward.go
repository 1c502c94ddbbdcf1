package stream

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/internal/cli"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/internal/output"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/tunnel"
)

// portPair is a local port and the port of the pod to which it is forwarded.
type portPair struct{ local, remote int }

func (c commands) portForward() *cobra.Command {
	var address string
	cmd := &cobra.Command{
		Use:   "port-forward <app, service or pod> [local:]<port>…",
		Short: "Forward local ports to a pod",
		Long: `Forward local ports to a pod, through the servers of the cluster.

For an app or a service, each connection goes to a pod that is ready at that time,
so forwarding continues during rollouts. For a service, <port> is the port that its
clients use. Local port 0 selects a free port.`,
		Example: `  clusterd port-forward app/web 8080:80
  clusterd port-forward pod/db-0-7 5432`,
		Args:              cobra.MinimumNArgs(2),
		ValidArgsFunction: c.CompleteObjects(api.Apps, api.Services, api.Pods),
		RunE: func(cmd *cobra.Command, args []string) error {
			var pairs []portPair
			for _, arg := range args[1:] {
				p, err := parsePortPair(arg)
				if err != nil {
					return err
				}

				pairs = append(pairs, p)
			}

			target, err := c.findForwardTarget(cmd.Context(), args[0], pairs)
			if err != nil {
				return err
			}

			return c.forwardPorts(cmd.Context(), target, address, pairs)
		},
	}
	cmd.Flags().StringVar(&address, "address", "127.0.0.1", "local address to listen on")

	return cmd
}

// findForwardTarget returns the app or pod that an argument selects, as KIND/NAME. For a
// service it returns the app, and replaces the service's ports in pairs by those of the pods.
func (c commands) findForwardTarget(ctx context.Context, arg string, pairs []portPair) (string, error) {
	k, name, err := c.FindObject(ctx, []string{arg}, api.Apps, api.Services, api.Pods)
	if err != nil {
		return "", err
	}

	if k.Info().Name != api.Services.Name {
		return strings.ToLower(k.Info().Name) + "/" + name, nil
	}

	cl, err := c.Cluster.NewClient()
	if err != nil {
		return "", err
	}
	defer cl.Close()

	svc, err := client.Of(cl, api.Services).Get(ctx, c.Cluster.Namespace(), name)
	if err != nil {
		return "", err
	}

	app, err := client.Of(cl, api.Apps).Get(ctx, c.Cluster.Namespace(), svc.Spec.App)
	if err != nil {
		return "", err
	}

	for i, p := range pairs {
		if pairs[i].remote, err = findTargetPort(svc, app, p.remote); err != nil {
			return "", err
		}
	}

	return "app/" + app.Meta.Name, nil
}

// findTargetPort returns the port of the pods that belongs to a port of a service.
func findTargetPort(svc *api.Service, app *api.App, port int) (int, error) {
	podPorts := app.Effective.AllPorts()
	var servicePorts []string
	for _, name := range slices.Sorted(maps.Keys(svc.Effective.Ports)) {
		if svc.Effective.Ports[name].Port == port {
			return svc.Effective.TargetPort(name, podPorts)
		}

		servicePorts = append(servicePorts, strconv.Itoa(svc.Effective.Ports[name].Port))
	}

	return 0, fmt.Errorf("service %s has no port %d: its ports are %s",
		svc.Meta.Name, port, strings.Join(servicePorts, ", "))
}

func parsePortPair(arg string) (p portPair, err error) {
	local, remote, hasColon := strings.Cut(arg, ":")
	if !hasColon {
		remote = local
	}

	for _, port := range []struct {
		text    string
		value   *int
		minimum int
	}{{local, &p.local, 0}, {remote, &p.remote, 1}} {
		n, err := strconv.Atoi(port.text)
		if err != nil || n < port.minimum || n > 65535 {
			return p, fmt.Errorf("invalid port %q: use <port> or <local>:<port>, such as 8080:80", arg)
		}

		*port.value = n
	}

	return p, nil
}

// accessCheckInterval is how often an idle port-forward checks that the user still has
// the right to connect.
const accessCheckInterval = 5 * time.Second

// forwardPorts listens on the local ports until ctx ends or the user loses the right to
// connect.
func (c commands) forwardPorts(ctx context.Context, target, address string, pairs []portPair) error {
	cl, err := c.Cluster.NewClient()
	if err != nil {
		return err
	}
	defer cl.Close()

	pod, err := c.findPod(ctx, target)
	if err != nil {
		return err
	}

	// Other errors are ignored here: a pod may have started before the first connection.
	if err := c.checkAccess(ctx, cl, pod, subresourceConnect); isAccessError(err) || api.Is(err, api.NotFound) ||
		api.Is(err, api.Unready) {
		return err
	}

	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	for _, p := range pairs {
		l, err := net.Listen("tcp", net.JoinHostPort(address, strconv.Itoa(p.local)))
		if err != nil {
			return fmt.Errorf("listen for port %d: %w", p.remote, err)
		}

		fmt.Fprintf(c.Out, "%s -> %s port %d\n", l.Addr(), target, p.remote)
		defer l.Close() // runs before wg.Wait and ends Accept
		wg.Go(func() {
			for {
				conn, err := l.Accept()
				if err != nil {
					return
				}

				wg.Go(func() {
					defer conn.Close()

					switch err := c.forwardConnection(ctx, cl, target, p.remote, conn); {
					case err == nil || ctx.Err() != nil:
					case isAccessError(err):
						cancel(err)
					default:
						fmt.Fprintln(output.EscapeControls(c.Err), "Error:", cli.Message(err))
					}
				})
			}
		})
	}

	wg.Go(func() {
		for tick := time.NewTicker(accessCheckInterval); ctx.Err() == nil; {
			select {
			case <-ctx.Done():
				tick.Stop()
			case <-tick.C:
				if err := c.checkAccess(ctx, cl, pod, subresourceConnect); isAccessError(err) {
					cancel(err)
				}
			}
		}
	})
	<-ctx.Done()

	if err := context.Cause(ctx); isAccessError(err) {
		return err
	}

	return nil
}

// forwardConnection connects to a port of a pod and copies data until both sides are closed.
func (c commands) forwardConnection(
	ctx context.Context,
	cl *client.Client,
	target string,
	port int,
	local net.Conn,
) error {
	pod, err := c.findPod(ctx, target)
	if err != nil {
		return err
	}

	conn, err := c.openStream(
		ctx, cl, c.Cluster.Namespace(), pod, subresourceConnect, url.Values{"port": {strconv.Itoa(port)}},
	)
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close(); local.Close() })()
	frames := tunnel.NewFrames(conn)
	go func() {
		if _, err := io.Copy(frames.Writer(tunnel.FrameStdin), local); err != nil {
			conn.Close() // pass the reset of the local connection on
			return
		}

		frames.Write(tunnel.FrameCloseStdin, nil)
	}()

	err = c.receive(ctx, cl, frames, pod, subresourceConnect, local)
	if _, ok := errors.AsType[cli.ExitCode](err); ok {
		return nil // receive has printed the error
	}

	return err
}
