package inspect

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/internal/output"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func (d *describer) printRoute(ctx context.Context, r *api.Route) error {
	formatTime := func(t time.Time) string {
		if t.IsZero() {
			return ""
		}

		return t.UTC().Format(time.RFC3339)
	}
	d.printSection("Status",
		output.FormatFields("url", r.Effective.URL(), "reason", string(r.Status.Reason), "message", r.Status.Message))

	if c := r.Status.Certificate; c != nil {
		d.printSection("Certificate", output.FormatFields(
			"issuer", c.Issuer, "hosts", strings.Join(c.Hosts, ", "), "sha256", c.Fingerprint,
			"expires", formatTime(c.NotAfter), "renewal", formatTime(c.RenewAt)))
	}

	edges, err := d.client.RouteEdges(ctx, r.Meta.Namespace, r.Meta.Name, 0)
	if err != nil {
		return err
	}

	lines := output.FormatFields("serving", strings.Join(edges.Serving, ", "))
	for _, p := range slices.Concat(edges.Failing, edges.Pending) {
		lines = append(lines, output.FormatFields(p.Node, p.Message)...)
	}

	d.printSection("Edges", lines)

	return nil
}
