//go:build !linux

package runtimetest

import (
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

var kernelParts []part

// NewSandbox fails the test, because only Linux has namespaces.
func NewSandbox(tb testing.TB, _, _ string, _ SandboxSpec) runtime.Sandbox {
	tb.Fatal("real containers need Linux")
	return runtime.Sandbox{}
}
