//go:build !linux

package testkit

// Isolate does nothing: tests with namespaces run only on Linux.
func Isolate() {}
