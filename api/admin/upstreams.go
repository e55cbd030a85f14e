package admin

import "time"

// Upstream configures another registry that the mesh mirrors.
type Upstream struct {
	// Host is the registry's name in image references, such as docker.io or
	// registry.example:5000. The wildcard "*" serves every name that no other upstream serves.
	Host string `json:"host"`
	// URL is the registry's address, by default https://HOST. Plain HTTP requires http://.
	URL string `json:"url,omitempty"`

	// Username and Password are the credentials that all nodes use. Without credentials,
	// requests are anonymous. Responses never include the password.
	Username string `json:"username,omitempty"`
	Password string `json:"password,omitempty"`
	Helper   string `json:"helper,omitempty"` // get credentials from docker-credential-HELPER on each node instead

	// Allow and Deny are repository patterns without the host, with the syntax of the access
	// policy. A repository is mirrored if it matches Allow and not Deny. An empty Allow matches all.
	Allow []string `json:"allow,omitempty"`
	Deny  []string `json:"deny,omitempty"`

	CheckAfter time.Duration `json:"checkAfter,omitempty"` // how long a resolved tag is cached; zero means one minute
	CA         string        `json:"ca,omitempty"`         // PEM certificates to trust in addition to the system's
	Zones      []string      `json:"zones,omitempty"`      // zones whose nodes may contact the upstream; empty means all
	Offline    bool          `json:"offline,omitempty"`    // never contact the upstream, and let clients push to its repositories
}

// UpstreamList is the response of GET /flotilla/v1/upstreams.
type UpstreamList struct {
	Upstreams []UpstreamStatus `json:"upstreams"`
}

// UpstreamStatus is an upstream's configuration and current state.
type UpstreamStatus struct {
	Upstream
	Coordinator string    `json:"coordinator,omitempty"` // name of the node that queries the upstream for the whole mesh
	Reachable   bool      `json:"reachable"`             // the latest request reached the upstream; true before the first request
	Answer      string    `json:"answer,omitempty"`      // result of the latest request
	At          time.Time `json:"at,omitzero"`           // time of the latest request
	PullsLeft   *int64    `json:"pullsLeft,omitempty"`   // remaining rate limit, if the upstream reports one
	Removed     bool      `json:"removed,omitempty"`     // mirroring has stopped, and stored images are still served
	BytesToday  int64     `json:"bytesToday"`            // blob bytes downloaded since midnight UTC by the members that responded
}

// UpstreamChange is the response to adding, changing or removing an upstream.
type UpstreamChange struct {
	Everywhere bool     `json:"everywhere"` // every live node has applied the change
	Warnings   []string `json:"warnings,omitempty"`
}
