// Package machinetest tests the product like a user: with the built binaries, the real
// Terraform, and a cluster of network namespaces with real containerd and nginx. It imports
// only the API types, the client where a command line would be too slow, and networktest to
// change the kernel state of a machine.
//
// The tests need root, bin/ (make build) and the example images (make images). Without them
// they are skipped with a message.
package machinetest
