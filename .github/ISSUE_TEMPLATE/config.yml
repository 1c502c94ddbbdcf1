contact_links:
  - name: Vulnerability
    url: https://github.com/clusterd/terraform-provider-clusterd/security/advisories/new
    about: Report it in private, never in an issue.
