// Package demotest tests what a newcomer does first: `make demo`, a failed release, and its rollback.
//
// `make test` runs that with containers if the machine allows them. TERRAFORM selects Terraform or OpenTofu.
package demotest
