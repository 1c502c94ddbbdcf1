//go:build long

package testkit

// IsLong is true with the build tag of `make soak`. Tests then repeat their steps, and judge how long they take.
const IsLong = true
