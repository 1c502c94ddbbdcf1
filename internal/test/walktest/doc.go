// Package walktest tests what a newcomer does first: `make demo`, a failed release, and its rollback.
//
// `make test` runs one walk, with containers if the machine allows them. TERRAFORM selects Terraform or OpenTofu.
package walktest
