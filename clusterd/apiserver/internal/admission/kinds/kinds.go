// Package kinds is the table of the admission rules of all kinds. The API server passes it to package admission, which
// therefore imports none of its subpackages for kinds.
package kinds

import (
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission/pods"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission/volumes"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission/workloads"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Rules has the kinds that have rules, or that teams use.
var Rules = func() *admission.RuleSet {
	namespaceRules := admission.NewNamespaceRules(volumes.PassOnBackup, volumes.PlanNamespace)

	set := &admission.RuleSet{}
	set.Add(api.Apps, admission.TeamsDeploy, workloads.AppRules)
	set.Add(api.Jobs, admission.TeamsDeploy, workloads.JobRules)
	set.Add(api.Services, admission.TeamsDeploy, admission.ServiceRules)
	set.Add(api.Routes, admission.TeamsDeploy, admission.RouteRules)
	set.Add(api.Configs, admission.TeamsDeploy, admission.ConfigRules)
	set.Add(api.Secrets, admission.TeamsDeploy, admission.SecretRules)
	set.Add(api.Volumes, admission.TeamsDeploy, volumes.Rules)
	set.Add(api.Namespaces, admission.TeamsRead, namespaceRules)
	set.Add(api.Pods, admission.TeamsRead, pods.Rules)
	set.Add(api.EndpointSlices, admission.TeamsRead, admission.Rules{})
	set.Add(api.Domains, admission.TeamsRead, admission.Rules{})
	set.Add(api.Images, admission.TeamsRead, admission.ImageRules)
	set.Add(api.Contents, admission.TeamsRead, admission.ContentRules)
	set.Add(api.EventRings, admission.TeamsRead, admission.Rules{HasNoEvents: true})
	set.Add(api.Networks, admission.NoAccess, admission.NetworkRules)
	set.Add(api.Nodes, admission.NoAccess, admission.NewNodeRules(volumes.AdmitNodeReport))
	set.Add(api.NodePools, admission.NoAccess, admission.NodePoolRules)
	set.Add(api.Servers, admission.NoAccess, admission.ServerRules)
	set.Add(api.Roles, admission.NoAccess, admission.RoleRules)
	set.Add(api.Tokens, admission.NoAccess, admission.TokenRules)
	set.Add(api.Logins, admission.NoAccess, admission.LoginRules)
	set.Add(api.Notifications, admission.NoAccess, admission.Rules{})

	return set
}()
