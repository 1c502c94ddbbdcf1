//go:build linux

package main

import (
	"bytes"
	"strings"
	"testing"

	bootapi "github.com/containerd/containerd/api/runtime/bootstrap/v1"
	"github.com/containerd/containerd/v2/cmd/containerd-shim-runc-v2/manager"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
)

func TestParametersOfBothProtocols(t *testing.T) {
	t.Setenv("TTRPC_ADDRESS", "/old.ttrpc")

	args := strings.Fields("-namespace clusterd -address /old -publish-binary /usr/bin/containerd -id web start")

	for name, c := range map[string]struct {
		input      proto.Message
		wantLegacy bool
		wantEvents string
	}{
		"parameters": {
			input: &bootapi.BootstrapParams{
				InstanceID:             "web",
				Namespace:              "clusterd",
				ContainerdTtrpcAddress: "/new",
			},
			wantEvents: "/new",
		},
		"options, which can be decoded as parameters": {
			input:      &anypb.Any{TypeUrl: "containerd.runc.v1.Options", Value: []byte("runc")},
			wantLegacy: true,
			wantEvents: "/old.ttrpc",
		},
		"nothing": {input: &anypb.Any{}, wantLegacy: true, wantEvents: "/old.ttrpc"},
	} {
		t.Run(name, func(t *testing.T) {
			input, err := proto.Marshal(c.input)
			if err != nil {
				t.Fatal(err)
			}

			params, isLegacy, err := readParams(args, bytes.NewReader(input))
			if err != nil {
				t.Fatal(err)
			}

			if isLegacy != c.wantLegacy || params.InstanceID != "web" || params.ContainerdTtrpcAddress != c.wantEvents {
				t.Errorf("got %v and legacy %t, want web, %s and %t", params, isLegacy, c.wantEvents, c.wantLegacy)
			}
		})
	}
}

func TestParametersNeedNoFlags(t *testing.T) {
	input, err := proto.Marshal(&bootapi.BootstrapParams{InstanceID: "web", Namespace: "clusterd"})
	if err != nil {
		t.Fatal(err)
	}

	params, isLegacy, err := readParams([]string{startCommand}, bytes.NewReader(input))
	if err != nil || isLegacy || params.InstanceID != "web" {
		t.Errorf("got %v and legacy %t (%v), want web in the new protocol", params, isLegacy, err)
	}
}

func TestInfoNeedsNoRuncOfTheMachine(t *testing.T) {
	t.Setenv("PATH", t.TempDir())

	info, err := commands{manager.NewShimManager("shim")}.Info(t.Context(), strings.NewReader(""))
	if err != nil || info.GetName() != "shim" {
		t.Errorf("got %v, %v; want the name of the shim", info, err)
	}
}
