//go:build !race && !linux

package provider_test

import "testing"

func testACME(t *testing.T, _ *cluster) { t.Skip("this test needs the edge, which runs only on Linux") }
