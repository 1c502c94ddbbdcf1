package client

import (
	"context"
	"net/http"
	"net/url"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// A claim (api.Claim) identifies the Terraform resource that manages an object. Writes and deletions name the claim
// that they expect, so that a resource cannot change an object which another one has taken over.

// CreateClaimed is Create for a Terraform resource. The resource manages the object from
// then on, and the object gets a claim.
func (k *Editor[O]) CreateClaimed(ctx context.Context, o O) (O, error) {
	header := http.Header{"If-None-Match": {"*"}}
	query := url.Values{"adopt": {"true"}}

	return k.send(ctx, o.GetMeta(), "", header, query, o.WithKind(k.kind.Name))
}

// ReplaceResource replaces spec and labels for a resource that replaces the holder of a
// claim. The object gets the next claim, and its history starts again.
func (k *Editor[O]) ReplaceResource(ctx context.Context, o O, generation int64, claim api.Claim) (O, error) {
	query := url.Values{"replaces": {string(claim)}}
	return k.send(ctx, o.GetMeta(), "", ifMatch(generation), query, o.WithKind(k.kind.Name))
}

// ReplaceClaimed replaces spec and labels if the object still has the generation and the claim in read.
func (k *Editor[O]) ReplaceClaimed(ctx context.Context, o O, read *api.Meta) (O, error) {
	query := url.Values{"claim": {string(read.Claim)}}
	return k.send(ctx, read, "", ifMatch(read.Generation), query, o.WithKind(k.kind.Name))
}

// Adopt is ReplaceClaimed, and makes another resource the manager of the object.
func (k *Editor[O]) Adopt(ctx context.Context, o O, read *api.Meta) (O, error) {
	query := url.Values{"claim": {string(read.Claim)}, "adopt": {"true"}}
	return k.send(ctx, read, "", ifMatch(read.Generation), query, o.WithKind(k.kind.Name))
}

// NoteReplacement records that a Terraform plan replaces the resource that manages an object.
func (k *Editor[O]) NoteReplacement(ctx context.Context, namespace, name string, note api.Replacement) error {
	return k.client.Call(ctx, http.MethodPost, k.path(namespace, name)+"/replacements", nil, note, nil)
}

// ListReplacements returns the valid notes of NoteReplacement for an object.
func (k *Editor[O]) ListReplacements(ctx context.Context, namespace, name string) ([]api.Replacement, error) {
	var notes api.Replacements
	err := k.client.Call(ctx, http.MethodGet, k.path(namespace, name)+"/replacements", nil, nil, &notes)

	return notes.Items, err
}

// DeleteClaimed is Delete for the resource that holds a claim. It returns the remaining
// object: if that has another claim, nothing was deleted.
func (k *Editor[O]) DeleteClaimed(ctx context.Context, namespace, name, uid string, claim api.Claim) (O, error) {
	o := k.kind.Make()
	query := url.Values{"uid": {uid}, "claim": {string(claim)}}
	err := k.client.Call(ctx, http.MethodDelete, k.path(namespace, name), query, nil, o)

	return resultOrZero(o, err)
}

// CheckDelete is a dry run of DeleteClaimed.
func (k *Editor[O]) CheckDelete(ctx context.Context, namespace, name, uid string, claim api.Claim) error {
	query := url.Values{"uid": {uid}, "claim": {string(claim)}, "dry_run": {"true"}}
	return k.client.Call(ctx, http.MethodDelete, k.path(namespace, name), query, nil, nil)
}
