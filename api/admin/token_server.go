package admin

// TokenServer is the section "tokenServer" of the configuration document: an external server whose
// tokens decide for the registry API. All fields but RepositoryPrefix are those of auth.token in CNCF
// distribution, except that keys are given as text instead of paths. None is secret.
type TokenServer struct {
	Realm             string   `json:"realm,omitempty" yaml:"realm,omitempty"`                   // URL at which clients get tokens
	Service           string   `json:"service" yaml:"service"`                                   // required audience
	Issuer            string   `json:"issuer" yaml:"issuer"`                                     // required issuer
	RootCertBundle    string   `json:"rootCertBundle,omitempty" yaml:"rootCertBundle,omitempty"` // certificates in PEM
	JWKS              string   `json:"jwks,omitempty" yaml:"jwks,omitempty"`                     // a JSON Web Key Set, or public keys in PEM
	SigningAlgorithms []string `json:"signingAlgorithms,omitempty" yaml:"signingAlgorithms,flow,omitempty"`
	// AutoRedirect replaces Realm with AutoRedirectPath at the host of each request.
	AutoRedirect     bool   `json:"autoRedirect,omitempty" yaml:"autoRedirect,omitempty"`
	AutoRedirectPath string `json:"autoRedirectPath,omitempty" yaml:"autoRedirectPath,omitempty"`
	// RepositoryPrefix is the folder of the mesh in which the repositories are that tokens name, such as
	// the host of a registry that was taken over.
	RepositoryPrefix string `json:"repositoryPrefix,omitempty" yaml:"repositoryPrefix,omitempty"`
}
