// Package modules has the Terraform modules that a platform team can hand out. Its test checks what they share.
package modules
