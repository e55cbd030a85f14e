package admin

// TeamEntry is an entry of the section "teams" of the configuration document, and the request body
// of POST /flotilla/v1/teams. A team's rules and robots are not part of it.
type TeamEntry struct {
	Name string `json:"name" yaml:"name"`
	// Folder is a repository name. The team has that repository and all below it. The default is Name.
	Folder string   `json:"folder,omitempty" yaml:"folder,omitempty"`
	Admins []string `json:"admins,omitempty" yaml:"admins,flow,omitempty"` // account names, and groups as group:NAME
}

// TeamRule is a rule of a team. It has the form of a rule of the access policy, but its patterns lie
// in the team's folder, and it allows only pull, push, delete and list.
type TeamRule struct {
	Who          []string `json:"who" yaml:"who,flow"`
	Repositories []string `json:"repositories" yaml:"repositories,flow"`
	Allow        []string `json:"allow" yaml:"allow,flow"`
}

// Team describes a team with its rules and robots.
type Team struct {
	Name     string     `json:"name"`
	Folder   string     `json:"folder"`
	Admins   []string   `json:"admins,omitempty"`
	Rules    []TeamRule `json:"rules,omitempty"`
	Robots   []Account  `json:"robots,omitempty"`
	Revision uint64     `json:"revision"`         // for TeamRules
	Broken   bool       `json:"broken,omitempty"` // the responding node cannot parse the team, which then grants nothing
}

// TeamList is the response of GET /flotilla/v1/teams.
type TeamList struct {
	Teams []Team `json:"teams"`
}

// TeamRules is the request body of PUT /flotilla/v1/teams/NAME/rules, which replaces a team's rules.
type TeamRules struct {
	Rules []TeamRule `json:"rules" yaml:"rules"`
	// Revision, unless it is 0, is the Team.Revision that was edited. If the team has changed since, the
	// response is 412.
	Revision uint64 `json:"revision,omitempty" yaml:"revision,omitempty"`
}

// AccessCheck is the response of GET /flotilla/v1/access: what an account may do to a repository.
type AccessCheck struct {
	Account    string           `json:"account"`
	Repository string           `json:"repository"`
	Actions    []ActionDecision `json:"actions"` // pull, push, delete and list, in this order
}

// ActionDecision tells whether one action is allowed, and why.
type ActionDecision struct {
	Action  string `json:"action"`
	Allowed bool   `json:"allowed"`
	Reason  string `json:"reason"`         // a sentence, such as "rule 2 of the team shop allows it"
	Team    string `json:"team,omitempty"` // the team that decides; empty if the mesh's access policy does
	Rule    int    `json:"rule,omitempty"` // number of the deciding rule, from 1; 0 if no rule decides
	// RuleText is that rule as one line. It is empty if the sender may not read the rule.
	RuleText string `json:"ruleText,omitempty"`
}
