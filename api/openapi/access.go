package openapi

// access says who may call an operation. Its value is a sentence for the operation's description.
type access string

const (
	forAdmins           access = "Needs an administrator."
	forOperators        access = "Needs the mesh's secret."
	forAuditors         access = "Needs an administrator or an auditor."
	forAdminsUnlessOpen access = "Needs an administrator or an auditor, unless the mesh has no accounts and is open to the client."
	forTeamAdmins       access = "Needs an administrator of the mesh, or of a team for that team's rules and robots. An auditor may GET."
	forOwnAccount       access = "Needs an account."
	forAccounts         access = "Needs an account, unless the mesh has none."
	forAccountsThatPull access = "Needs an account that may pull from the repository, unless the mesh has no accounts and is open to the client."
	forMachines         access = "Needs an administrator, or an account in the setting machineAccounts, unless the mesh has no accounts and is open to the client."
	forPullers          access = "Needs the right to pull from the repository."
	forListers          access = "Needs the right to list the repository."
	forPushers          access = "Needs the right to push to the repository."
	forDeleters         access = "Needs the right to delete in the repository."
	forRightsByBody     access = "Needs rights in each repository that the body names."
	forListersOfAny     access = "Shows only the repositories that the client may list."
	forAnyone           access = "Needs no account, but may show more with one."
	forSites            access = "Needs the credential of a site."
	forEnrolmentTokens  access = "The token in the body is the only credential."

	forAuditorsOrPushers access = "Needs an administrator, an auditor, or an account that may push to the repository, or pull from it if it is mirrored."
	forAuditorsOrPullers access = "Needs an auditor, or the right to pull from the repository."
	forWorkloads         access = "Needs the name of a robot, with a workload's token as the password."
)

// describeSecurity returns the OpenAPI security requirements for a, of which a client must meet one. An empty
// requirement means that no credentials are needed if the mesh has no accounts, or if the policy allows
// anonymous clients.
func (a access) describeSecurity() []object {
	scheme := func(name string) object { return object{name: []string{}} }
	password := scheme("password")
	certificate := scheme("clientCertificate")
	token := scheme("registryToken")
	operator := scheme("operatorToken")
	switch a {
	case forAdmins, forAuditors, forTeamAdmins, forOwnAccount:
		return []object{password, certificate, operator}
	case forOperators:
		return []object{operator}
	case forAdminsUnlessOpen:
		return []object{password, certificate, operator, {}}
	case forAuditorsOrPushers:
		return []object{password, certificate, token, operator}
	case forWorkloads:
		return []object{password}
	case forAnyone:
		return []object{password, certificate, token, {}}
	case forSites:
		return []object{scheme("site")}
	case forEnrolmentTokens:
		return []object{}
	}
	return []object{password, certificate, token, operator, {}}
}

func describeSecuritySchemes() object {
	return object{
		"password":          object{"type": "http", "scheme": "basic", "description": "The name of an account, and its password or secret."},
		"clientCertificate": object{"type": "mutualTLS", "description": "A certificate that names an account, if the node accepts client certificates."},
		"registryToken":     object{"type": "http", "scheme": "bearer", "description": "A token from /token. Its scopes must cover the request."},
		"operatorToken":     object{"type": "http", "scheme": "bearer", "description": "The token that the flotilla commands derive from the mesh's secret."},
		"site":              object{"type": "http", "scheme": "basic", "description": "The user _site, with the password NAME:SECRET."},
	}
}
