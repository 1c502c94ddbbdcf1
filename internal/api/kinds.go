package api

// Kinds lists every kind. Routes, OpenAPI, the CLI and the docs are generated from it. A new
// kind needs one file, and one line here.
var Kinds = []AnyKind{
	Namespaces,
	Apps,
	Jobs,
	Pods,
	Volumes,
	Services,
	Routes,
	Configs,
	Secrets,
	Contents,
	EndpointSlices,
	AccessGroups,
	Networks,
	Nodes,
	Servers,
	Images,
	EventRings,
	Roles,
	Tokens,
}
