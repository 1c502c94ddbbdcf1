package state

import (
	"context"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Invalid makes the error of a body that breaks rules.
func Invalid(ref api.Ref, fields api.Errors) *api.Error {
	msg := "the object is not valid"
	if len(fields) == 1 {
		msg = "one field is not valid"
	}

	e := &api.Error{Code: api.Invalid, Message: msg, Fields: fields}
	if ref.Name != "" {
		e.Ref = &ref
	}

	return e
}

// NotFound says that ref does not exist.
func NotFound(ref api.Ref) *api.Error {
	return &api.Error{Code: api.NotFound, Message: "not found", Ref: &ref}
}

// Conflict makes an error about ref of class code.
func Conflict(code api.Code, ref api.Ref, format string, args ...any) *api.Error {
	e := api.Errorf(code, format, args...)
	e.Ref = &ref

	return e
}

// Pause waits for d, or until ctx ends.
func Pause(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}
