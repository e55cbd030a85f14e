package admin

import (
	"fmt"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"
)

// Upstream configures another registry that the mesh mirrors.
type Upstream struct {
	// Host is the registry's name in image references, such as docker.io or
	// registry.example:5000. The wildcard "*" serves every name that no other upstream serves.
	Host string `json:"host" yaml:"host"`
	// URL is the registry's address, by default https://HOST. Plain HTTP requires http://.
	URL string `json:"url,omitempty" yaml:"url,omitempty"`
	// Prefix is the path below which the registry at URL has the repositories, such as a Harbor
	// project. With the prefix "hub", library/alpine is hub/library/alpine there.
	Prefix string `json:"prefix,omitempty" yaml:"prefix,omitempty"`

	// Username and Password are the credentials that all nodes use. Without credentials,
	// requests are anonymous. Responses never include the password.
	Username string `json:"username,omitempty" yaml:"username,omitempty"`
	Password string `json:"password,omitempty" yaml:"password,omitempty"`
	Helper   string `json:"helper,omitempty" yaml:"helper,omitempty"` // get credentials from docker-credential-HELPER on each node instead

	// ClientCert and ClientKey are the PEM certificate chain and private key for a registry that
	// requires mutual TLS. Responses never include the key.
	ClientCert string `json:"clientCert,omitempty" yaml:"clientCert,omitempty"`
	ClientKey  string `json:"clientKey,omitempty" yaml:"clientKey,omitempty"`

	// ExpectLogin states that the mesh's clients log in to pull these images. It turns off the
	// warning that anonymous clients cannot pull them, and has no effect on access.
	ExpectLogin bool `json:"expectLogin,omitempty" yaml:"expectLogin,omitempty"`

	// CacheCopies is the number of nodes that cache each layer of a pulled image: 1, the default, to 3.
	CacheCopies int `json:"cacheCopies,omitempty" yaml:"cacheCopies,omitempty"`

	// Allow and Deny are repository patterns without the host, with the syntax of the access
	// policy. A repository is mirrored if it matches Allow and not Deny. An empty Allow matches all.
	Allow []string `json:"allow,omitempty" yaml:"allow,flow,omitempty"`
	Deny  []string `json:"deny,omitempty" yaml:"deny,flow,omitempty"`

	// MinAge is how long the mesh must have known an image under a tag before that tag gets it. A pull by digest, and
	// the first pull of a new tag, do not wait.
	MinAge time.Duration `json:"minAge,omitempty" yaml:"minAge,omitempty"`

	CheckAfter time.Duration `json:"checkAfter,omitempty" yaml:"checkAfter,omitempty"` // how long a resolved tag is cached; zero means one minute
	CA         string        `json:"ca,omitempty" yaml:"ca,omitempty"`                 // PEM certificates to trust in addition to the system's
	Zones      []string      `json:"zones,omitempty" yaml:"zones,flow,omitempty"`      // zones whose nodes may contact the upstream; empty means all
	Offline    bool          `json:"offline,omitempty" yaml:"offline,omitempty"`       // never contact the upstream, and let clients push to its repositories

	// TakenOver means that the mesh has replaced the registry: it owns its repositories, and
	// serves them under its host name too. It implies Offline.
	TakenOver bool `json:"takenOver,omitempty" yaml:"takenOver,omitempty"`
}

// Describe returns all settings of the upstream in one line. The line shows only whether a
// password or key is given, and omits defaults.
func (u Upstream) Describe() string {
	parts := []string{"upstream: " + u.Host}
	add := func(name string, value any, isSet bool) {
		if isSet {
			parts = append(parts, fmt.Sprintf("%s %v", name, value))
		}
	}
	add("url", u.URL, u.URL != "")
	add("prefix", u.Prefix, u.Prefix != "")
	add("username", u.Username, u.Username != "")
	add("with", "a new password", u.Password != "")
	add("helper", u.Helper, u.Helper != "")
	add("clientCert", digest.FromString(strings.TrimSpace(u.ClientCert)).Encoded()[:12], u.ClientCert != "")
	add("with", "a new client key", u.ClientKey != "")
	add("expectLogin", u.ExpectLogin, u.ExpectLogin)
	add("cacheCopies", u.CacheCopies, u.CacheCopies > 1)
	add("allow", "["+strings.Join(u.Allow, ", ")+"]", len(u.Allow) > 0)
	add("deny", "["+strings.Join(u.Deny, ", ")+"]", len(u.Deny) > 0)
	add("minAge", u.MinAge, u.MinAge != 0)
	add("checkAfter", u.CheckAfter, u.CheckAfter != 0 && u.CheckAfter != time.Minute)
	add("ca", digest.FromString(strings.TrimSpace(u.CA)).Encoded()[:12], u.CA != "")
	add("zones", "["+strings.Join(u.Zones, ", ")+"]", len(u.Zones) > 0)
	add("offline", u.Offline, u.Offline)
	add("takenOver", u.TakenOver, u.TakenOver)
	return strings.Join(parts, ", ")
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

	// PasswordUnreadable reports that the stored password or client key was encrypted with a secret
	// that the mesh no longer has, as after a restore into a new mesh. An UpstreamEdit sets it again.
	PasswordUnreadable bool `json:"passwordUnreadable,omitempty"`
	// Adopting reports that the registry was taken over, and that its cached layers do not yet have
	// as many copies as pushed ones.
	Adopting bool `json:"adopting,omitempty"`
	// NeedsLogin reports that the access policy lets anonymous clients pull none of its images.
	NeedsLogin bool `json:"needsLogin,omitempty"`
	// Waiting has the tags that wait for MinAge.
	Waiting []WaitingTag `json:"waiting,omitempty"`
}

// UpstreamChange is the response to adding, changing or removing an upstream.
type UpstreamChange struct {
	Everywhere bool     `json:"everywhere"` // every live node has applied the change
	Warnings   []string `json:"warnings,omitempty"`
}

// RegistryList is the response of GET /flotilla/v1/registries: the hosts whose images a client
// pulls from the mesh.
type RegistryList struct {
	Name      string     `json:"name,omitempty"` // the node's --registry-name
	Upstreams []Registry `json:"upstreams"`
	// NameIsCentre reports that this mesh is a site and Name a host of its centre, to which clients can fall back.
	NameIsCentre bool `json:"nameIsCentre,omitempty"`
	// Denied reports that the client may pull no repository at all.
	Denied bool `json:"denied,omitempty"`
	// ProbeReceipt is this mesh's answer to a probe with the client's login. It is empty while a member runs a
	// release that knows no probes.
	ProbeReceipt string `json:"probeReceipt,omitempty"`
}

// A probe is a pull of ProbeRepository from any registry host, with a tag of ProbeTagPrefix and 26 characters of
// base32. The mesh answers it with RegistryList.ProbeReceipt in place of a digest, so containerd ends the pull at
// once, without trying another host, and quotes the receipt in its error.
const (
	ProbeRepository = "flotilla/probe"
	ProbeTagPrefix  = "meant-to-fail-"
)

// Registry describes an upstream for the configuration of a client.
type Registry struct {
	Host       string `json:"host"`                 // "*" for the wildcard upstream, until that is taken over
	TakenOver  bool   `json:"takenOver,omitempty"`  // the mesh has replaced it, so clients must not fall back to it
	NeedsLogin bool   `json:"needsLogin,omitempty"` // anonymous clients may pull none of its images
	Denied     bool   `json:"denied,omitempty"`     // the client that asks may pull none of its images
}
