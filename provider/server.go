package provider

import (
	"context"

	"github.com/hashicorp/terraform-plugin-framework/providerserver"
	"github.com/hashicorp/terraform-plugin-go/tfprotov6"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/terminal"
)

// Server implements the provider protocol. It passes requests to the framework, except for
// the most frequent ones of a plan, see server_direct.go.
type Server struct {
	tfprotov6.ProviderServer
	tfprotov6.ListResourceServer
	tfprotov6.ActionServer
	provider *clusterdProvider
	direct   map[string]func() *directType // by resource type
}

// NewServer returns the provider. The cluster stores the version with each write.
func NewServer(version string) *Server {
	p := &clusterdProvider{version: version}
	framework := providerserver.NewProtocol6(p)()

	return &Server{
		ProviderServer:     framework,
		ListResourceServer: framework.(tfprotov6.ListResourceServer),
		ActionServer:       framework.(tfprotov6.ActionServer),
		provider:           p,
		direct:             p.listDirectTypes(context.Background()),
	}
}

// answer tries direct, the fast path that bypasses the framework. It falls back to the framework if the resource type
// has no fast path (getType is nil), or if direct declines the request by returning nil.
func answer[Request, Response any](
	ctx context.Context, getType func() *directType, req *Request,
	direct func(*directType, context.Context, *Request) *Response,
	framework func(context.Context, *Request) (*Response, error),
) (*Response, error) {
	if getType != nil {
		if resp := direct(getType(), ctx, req); resp != nil {
			return resp, nil
		}
	}

	return framework(ctx, req)
}

// UpgradeResourceState satisfies tfprotov6.ProviderServer.
func (s *Server) UpgradeResourceState(
	ctx context.Context, req *tfprotov6.UpgradeResourceStateRequest,
) (*tfprotov6.UpgradeResourceStateResponse, error) {
	return answer(ctx, s.direct[req.TypeName], req, (*directType).upgrade, s.ProviderServer.UpgradeResourceState)
}

// ValidateResourceConfig satisfies tfprotov6.ProviderServer.
func (s *Server) ValidateResourceConfig(
	ctx context.Context, req *tfprotov6.ValidateResourceConfigRequest,
) (*tfprotov6.ValidateResourceConfigResponse, error) {
	return answer(ctx, s.direct[req.TypeName], req, (*directType).accept, s.ProviderServer.ValidateResourceConfig)
}

// ReadResource satisfies tfprotov6.ProviderServer.
func (s *Server) ReadResource(
	ctx context.Context, req *tfprotov6.ReadResourceRequest,
) (*tfprotov6.ReadResourceResponse, error) {
	resp, err := answer(ctx, s.direct[req.TypeName], req, (*directType).read, s.ProviderServer.ReadResource)
	escapeDiagnostics(api.Deref(resp).Diagnostics)

	return resp, err
}

// ReadDataSource satisfies tfprotov6.ProviderServer.
func (s *Server) ReadDataSource(
	ctx context.Context, req *tfprotov6.ReadDataSourceRequest,
) (*tfprotov6.ReadDataSourceResponse, error) {
	resp, err := s.ProviderServer.ReadDataSource(ctx, req)
	escapeDiagnostics(api.Deref(resp).Diagnostics)

	return resp, err
}

// ImportResourceState satisfies tfprotov6.ProviderServer.
func (s *Server) ImportResourceState(
	ctx context.Context, req *tfprotov6.ImportResourceStateRequest,
) (*tfprotov6.ImportResourceStateResponse, error) {
	resp, err := s.ProviderServer.ImportResourceState(ctx, req)
	escapeDiagnostics(api.Deref(resp).Diagnostics)

	return resp, err
}

// PlanResourceChange satisfies tfprotov6.ProviderServer.
func (s *Server) PlanResourceChange(
	ctx context.Context, req *tfprotov6.PlanResourceChangeRequest,
) (*tfprotov6.PlanResourceChangeResponse, error) {
	resp, err := answer(ctx, s.direct[req.TypeName], req, (*directType).plan, s.ProviderServer.PlanResourceChange)
	escapeDiagnostics(api.Deref(resp).Diagnostics)

	return resp, err
}

// ApplyResourceChange satisfies tfprotov6.ProviderServer.
func (s *Server) ApplyResourceChange(
	ctx context.Context, req *tfprotov6.ApplyResourceChangeRequest,
) (*tfprotov6.ApplyResourceChangeResponse, error) {
	resp, err := s.ProviderServer.ApplyResourceChange(ctx, req)
	escapeDiagnostics(api.Deref(resp).Diagnostics)

	return resp, err
}

// InvokeAction satisfies tfprotov6.ActionServer.
func (s *Server) InvokeAction(
	ctx context.Context, req *tfprotov6.InvokeActionRequest,
) (*tfprotov6.InvokeActionServerStream, error) {
	stream, err := s.ActionServer.InvokeAction(ctx, req)
	if err != nil {
		return nil, err
	}

	escaped := func(yield func(tfprotov6.InvokeActionEvent) bool) {
		for event := range stream.Events {
			switch e := event.Type.(type) {
			case tfprotov6.ProgressInvokeActionEventType:
				event.Type = tfprotov6.ProgressInvokeActionEventType{Message: terminal.Escape(e.Message)}
			case tfprotov6.CompletedInvokeActionEventType:
				escapeDiagnostics(e.Diagnostics)
			}

			if !yield(event) {
				return
			}
		}
	}

	return &tfprotov6.InvokeActionServerStream{Events: escaped}, nil
}

// escapeDiagnostics replaces control characters. Diagnostics quote containers, nodes and registries, and
// Terraform prints them unchanged. Validation and state upgrades do not ask the cluster, so they need no escaping.
func escapeDiagnostics(diagnostics []*tfprotov6.Diagnostic) {
	for _, d := range diagnostics {
		d.Summary = terminal.Escape(d.Summary)
		d.Detail = terminal.Escape(d.Detail)
	}
}
