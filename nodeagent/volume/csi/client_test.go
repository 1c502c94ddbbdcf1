//go:build linux

package csi

import (
	"context"
	"errors"
	"maps"
	"net"
	"path/filepath"
	"testing"

	spec "github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/csitest"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume/driver"
)

// connectTo returns a client of the test driver. If intercept returns an answer, the driver does not get the request.
func connectTo(t *testing.T, intercept func(request any) any) *client {
	dir := t.TempDir()
	socket := filepath.Join(dir, "s")

	listener, err := net.Listen("unix", socket)
	must(t, err)

	server := grpc.NewServer(grpc.UnaryInterceptor(
		func(ctx context.Context, request any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
			if answer := intercept(request); answer != nil {
				return answer, nil
			}

			return next(ctx, request)
		}))
	spec.RegisterIdentityServer(server, spec.UnimplementedIdentityServer{})
	spec.RegisterControllerServer(server, &csitest.Driver{Root: dir})
	t.Cleanup(server.Stop)

	go func() { _ = server.Serve(listener) }()

	return &client{socket: socket}
}

func TestCreateSendsWhatSidecarsAdd(t *testing.T) {
	requests := make(chan *spec.CreateVolumeRequest, 1)
	c := connectTo(t, func(request any) any {
		if r, ok := request.(*spec.CreateVolumeRequest); ok {
			requests <- r
		}

		return nil
	})

	_, err := c.Create(t.Context(), api.DriverVolume{
		ID:         "id",
		Namespace:  "shop",
		Name:       "data",
		FSType:     "xfs",
		Parameters: map[string]string{"tier": "fast", "csi.storage.k8s.io/pvc/namespace": "blog"},
	})
	must(t, err)

	want := map[string]string{
		"tier":                             "fast",
		"csi.storage.k8s.io/pvc/name":      "data",
		"csi.storage.k8s.io/pvc/namespace": "shop",
		"csi.storage.k8s.io/pv/name":       "clusterd-id",
	}

	got := <-requests
	if !maps.Equal(got.GetParameters(), want) || got.GetVolumeCapabilities()[0].GetMount().GetFsType() != "xfs" {
		t.Errorf("got %v, want xfs and the parameters %v", got, want)
	}
}

func TestUnreadyDriverGetsNoCalls(t *testing.T) {
	c := connectTo(t, func(request any) any {
		if _, ok := request.(*spec.ProbeRequest); ok {
			return &spec.ProbeResponse{Ready: wrapperspb.Bool(false)}
		}

		return nil
	})

	if _, err := c.Create(t.Context(), api.DriverVolume{}); !errors.Is(err, driver.ErrUnavailable) {
		t.Errorf("got the error %v, want %v", err, driver.ErrUnavailable)
	}
}

func TestGrowReadsTheAnswer(t *testing.T) {
	for name, test := range map[string]struct {
		bytes             int64
		needsNodes, fails bool
	}{
		"complete":   {bytes: 100},
		"rounded up": {bytes: 128, needsNodes: true},
		"no size":    {needsNodes: true},
		"too small":  {bytes: 99, fails: true},
	} {
		c := connectTo(t, func(request any) any {
			if _, ok := request.(*spec.ControllerExpandVolumeRequest); !ok {
				return nil
			}

			return &spec.ControllerExpandVolumeResponse{
				CapacityBytes:         test.bytes,
				NodeExpansionRequired: test.needsNodes,
			}
		})

		got, err := c.Grow(t.Context(), api.DriverVolume{Size: 100})
		if got.NodesMustGrow != test.needsNodes || (err != nil) != test.fails {
			t.Errorf("%s: got %+v and the error %v, want %+v", name, got, err, test)
		}
	}
}

// The error goes into the status and the events of the volume.
func TestErrorOfADriverHasNoSecrets(t *testing.T) {
	v := api.DriverVolume{Secrets: map[string]string{"user": "admin", "key": "admin-hunter2"}}

	err := new(client).call(v, func(*grpc.ClientConn) error {
		return status.Error(codes.PermissionDenied, "login of admin with admin-hunter2 failed")
	})
	if want := "login of (secret) with (secret) failed"; err == nil || err.Error() != want {
		t.Errorf("got the error %v, want %s", err, want)
	}
}
