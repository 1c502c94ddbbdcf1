package workload

import (
	"context"
	"errors"
	"fmt"
	"net/http"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

func (c commands) newRouteCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "route", Short: "Work with the certificates of routes"}
	cmd.AddCommand(c.newRouteCACommand(), c.newRouteReissueCommand(), c.newRouteRetryCommand())

	return cmd
}

func (c commands) newRouteCACommand() *cobra.Command {
	return &cobra.Command{
		Use:     "ca",
		Short:   "Print the certificate authority of routes with the issuer cluster",
		Example: `  clusterd route ca > route-ca.crt`,
		Args:    cobra.NoArgs,
		RunE: c.RunWithClient(func(ctx context.Context, cl *client.Client, _ []string) error {
			var ca api.RouteCA
			if err := cl.Call(ctx, http.MethodGet, api.RouteCAPath, nil, nil, &ca); err != nil {
				return err
			}

			_, err := fmt.Fprint(c.Out, ca.Certificate)

			return err
		}),
	}
}

func (c commands) newRouteRetryCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "retry <route>",
		Short: "Repeat a failed ACME order now",
		Long: `Repeat a failed ACME order without waiting for the backoff. Rate limits of the authority
still apply. If the route has its certificate, ask the authority whether to renew it early.`,
		Example:           `  clusterd route retry shop`,
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: c.CompleteObjects(api.Routes),
		RunE: c.RunWithClient(func(ctx context.Context, cl *client.Client, args []string) error {
			route, err := c.getRoute(ctx, cl, args)
			if err != nil {
				return err
			}

			// The intent holds the requests of users to the controller. It is replaced as a whole, so the copy keeps a
			// pending reissue.
			intent := route.Status.Intent
			intent.Retry = api.Now()
			if err := putRouteIntent(ctx, cl, route, intent); err != nil {
				return err
			}

			_, err = fmt.Fprintf(c.Out, "Retry requested. To see the result: clusterd why route/%s -n %s\n",
				route.Meta.Name, route.Meta.Namespace)

			return err
		}),
	}
}

func (c commands) newRouteReissueCommand() *cobra.Command {
	var all bool

	cmd := &cobra.Command{
		Use:   "reissue <route> | --all",
		Short: "Replace the certificate and the private key of a route",
		Long: `Replace the certificate and the private key of a route, such as after a node with an
edge was stolen. The route keeps its certificate until the new one is issued.

The previous certificate is not revoked. Rate limits of an ACME authority apply.`,
		Example: `  clusterd route reissue shop
  clusterd route reissue --all`,
		Args: func(cmd *cobra.Command, args []string) error {
			if all {
				return cobra.NoArgs(cmd, args)
			}

			return cobra.ExactArgs(1)(cmd, args)
		},
		ValidArgsFunction: c.CompleteObjects(api.Routes),
		RunE: c.RunWithClient(func(ctx context.Context, cl *client.Client, args []string) error {
			if all {
				return c.reissueAll(ctx, cl)
			}

			route, err := c.getRoute(ctx, cl, args)
			if err != nil {
				return err
			}

			if route.Effective.HTTP == api.HTTPOnly {
				return fmt.Errorf("%s has no certificate, because it serves only HTTP", route.Ref())
			}

			return c.reissue(ctx, cl, route)
		}),
	}

	cmd.Flags().BoolVar(&all, "all", false, "all routes with a certificate, in all namespaces")

	return cmd
}

// reissueAll asks for new certificates for all routes. It continues after an error.
func (c commands) reissueAll(ctx context.Context, cl *client.Client) error {
	routes, _, err := client.Of(cl, api.Routes).List(ctx, "", client.Filter{})
	if err != nil {
		return err
	}

	var errs []error
	for _, route := range routes {
		if route.Effective.HTTP != api.HTTPOnly {
			errs = append(errs, c.reissue(ctx, cl, route))
		}
	}

	return errors.Join(errs...)
}

func (c commands) reissue(ctx context.Context, cl *client.Client, route *api.Route) error {
	if secret := api.Deref(route.Effective.TLS).Secret; secret != "" {
		return fmt.Errorf("%s gets its certificate from secret %s: write a new certificate and key into it",
			route.Ref(), secret)
	}

	now := api.Now()
	// Retry also ends the backoff after a failed order.
	if err := putRouteIntent(ctx, cl, route, api.RouteIntent{Retry: now, Reissue: now}); err != nil {
		return err
	}

	_, err := fmt.Fprintf(c.Out, "New certificate requested. To see the result: clusterd why route/%s -n %s\n",
		route.Meta.Name, route.Meta.Namespace)

	return err
}

// getRoute returns the route that args name.
func (c commands) getRoute(ctx context.Context, cl *client.Client, args []string) (*api.Route, error) {
	_, name, err := c.FindObject(ctx, args, api.Routes)
	if err != nil {
		return nil, err
	}

	return client.Of(cl, api.Routes).Get(ctx, c.Cluster.Namespace(), name)
}

// putRouteIntent replaces the intent of a route, also if the controller has changed the route since it was read.
func putRouteIntent(ctx context.Context, cl *client.Client, route *api.Route, intent api.RouteIntent) error {
	update := &api.Route{
		Meta:   api.Meta{Namespace: route.Meta.Namespace, Name: route.Meta.Name},
		Status: api.RouteStatus{Intent: intent},
	}

	_, err := client.Of(cl, api.Routes).PutPart(ctx, update, "intent")

	return err
}
