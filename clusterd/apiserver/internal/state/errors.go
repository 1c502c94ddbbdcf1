package state

import (
	"fmt"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Invalid returns the error for a body with fields that are not valid.
func Invalid(ref api.Ref, fields api.Errors) *api.Error {
	msg := "the object is not valid"
	if len(fields) == 1 {
		msg = "one field is not valid"
	}

	e := &api.Error{Code: api.Invalid, Message: msg, Fields: fields}
	if ref.Name != "" {
		e.Object = &ref
	}

	return e
}

// InvalidField is Invalid for the one field at path.
func InvalidField(ref api.Ref, path, format string, args ...any) *api.Error {
	return Invalid(ref, api.Errors{{Path: path, Message: fmt.Sprintf(format, args...)}})
}

// NotFound returns the error for an object that does not exist.
func NotFound(ref api.Ref) *api.Error {
	return &api.Error{Code: api.NotFound, Message: "not found", Object: &ref}
}

// Conflict returns an error with the given code about the object ref.
func Conflict(code api.Code, ref api.Ref, format string, args ...any) *api.Error {
	e := api.Errorf(code, format, args...)
	e.Object = &ref

	return e
}
