//go:build !linux

package testkit

// Isolate does nothing: tests with namespaces run only on Linux.
func Isolate() {}

// Root requires the privileges to run containers on Linux.
func Root() error { return Linux() }
