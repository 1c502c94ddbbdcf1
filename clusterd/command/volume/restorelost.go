package volume

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/output"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/volumehold"
)

// placementTimeout is how long the restore of all lost volumes waits for pods to give the volumes a node.
const placementTimeout = 10 * time.Second

// restoreLostVolumes restores the newest backup of each lost volume, in all namespaces.
func (c commands) restoreLostVolumes(ctx context.Context, cl *client.Client) error {
	nodes, volumes, err := c.awaitVolumeReports(ctx, cl)
	if err != nil {
		return err
	}

	lost := slices.DeleteFunc(volumes, func(v *api.Volume) bool { return v.Status.Phase != api.VolumeLost })
	if len(lost) == 0 {
		fmt.Fprintln(c.Out, "no volume is lost")
		return nil
	}

	failed := 0
	fail := func(err error) {
		failed++

		fmt.Fprintln(output.EscapeControls(c.Err), "not restored:", cli.Message(err))
	}

	var started []*api.Volume

	for _, v := range lost {
		if v, err := startLostRestore(ctx, cl, v, nodes); err != nil {
			fail(err)
		} else {
			started = append(started, v)
		}
	}

	placeBy := time.Now().Add(placementTimeout)

	for _, v := range started {
		if err := c.followLostRestore(ctx, cl, v, placeBy); ctx.Err() != nil {
			return ctx.Err()
		} else if err != nil {
			fail(err)
		}
	}

	if failed > 0 {
		return fmt.Errorf("%d of %d lost volumes are not restored", failed, len(lost))
	}

	return nil
}

// awaitVolumeReports returns all nodes and volumes, once the nodes of a restored cluster have reported their data.
func (c commands) awaitVolumeReports(ctx context.Context, cl *client.Client) ([]*api.Node, []*api.Volume, error) {
	defer c.SetWaiting("")

	for {
		nodes, _, err := client.Of(cl, api.Nodes).List(ctx, "", nil)
		if err != nil {
			return nil, nil, err
		}

		volumes, _, err := client.Of(cl, api.Volumes).List(ctx, "", nil)
		if err != nil {
			return nil, nil, err
		}

		awaited := findUnreported(nodes, volumes)
		if awaited == "" {
			return nodes, volumes, nil
		}

		c.SetWaiting(awaited)

		if err := wait.Sleep(ctx, time.Second); err != nil {
			return nil, nil, err
		}
	}
}

// findUnreported returns what must happen before it is known which volumes are lost, or "".
func findUnreported(nodes []*api.Node, volumes []*api.Volume) string {
	for _, n := range nodes {
		if n.Status.Volumes.Outdated {
			return "node " + n.Meta.Name + " to report its volumes: start or delete it"
		}
	}

	for _, v := range volumes {
		if v.Status.Reason == api.ReasonNodesUnreported || v.Status.Hold.State == api.HoldAwaitingNodes {
			return cli.LeadingServer + " to update " + v.Ref().String()
		}
	}

	return ""
}

// checkIsBeyondRecovery returns an error if a lost volume may get back data that is newer than its backups. That
// includes a twin: data with the volume's name that a node has on its disk, and that belongs to no volume.
func checkIsBeyondRecovery(v *api.Volume, nodes []*api.Node) error {
	gone := []api.Reason{api.ReasonDataMissing, api.ReasonDataUnclaimed, api.ReasonNodeDeleted}
	if !slices.Contains(gone, v.Status.Reason) || len(volumehold.FindTwins(v, nodes)) > 0 {
		return fmt.Errorf("%s may still have data: %s", v.Ref(), v.Status.Message)
	}

	return nil
}

// startLostRestore returns the volume as it is when its restore has been accepted.
func startLostRestore(ctx context.Context, cl *client.Client, v *api.Volume, nodes []*api.Node) (*api.Volume, error) {
	if err := checkIsBeyondRecovery(v, nodes); err != nil {
		return nil, err
	}

	path := client.Path(api.Volumes.Info(), v.Meta.Namespace, v.Meta.Name) + "/restore"

	var started api.Volume

	return &started, cl.Call(ctx, http.MethodPost, path, nil, nil, &started)
}

// followLostRestore follows a restore, unless the volume has no node by placeBy, like that of a nightly job.
func (c commands) followLostRestore(ctx context.Context, cl *client.Client, v *api.Volume, placeBy time.Time) error {
	for v.Status.Node == "" {
		c.SetWaiting("a pod that mounts " + v.Ref().String())

		err := wait.Sleep(ctx, min(time.Until(placeBy), time.Second))
		current, getErr := client.Of(cl, api.Volumes).Get(ctx, v.Meta.Namespace, v.Meta.Name)

		c.SetWaiting("")

		if err := errors.Join(err, getErr); err != nil {
			return err
		}

		v = current
		if v.Status.Node == "" && time.Now().After(placeBy) {
			fmt.Fprintf(c.Out, "%s is restored when a pod mounts it\n", v.Ref())
			return nil
		}
	}

	return c.followRestore(ctx, cl, v, "restore")
}
