package admin

import "time"

// TrustEntry is an entry of the section "trust" of the configuration document. It lets the tokens of
// one issuer, such as a CI system or a Kubernetes cluster, serve as the passwords of robots.
type TrustEntry struct {
	Issuer   string `json:"issuer" yaml:"issuer"`     // the tokens' claim iss
	Audience string `json:"audience" yaml:"audience"` // a value of the tokens' claim aud
	// Keys are the issuer's public keys, as JWKS or PEM. If empty, the leader fetches them from Issuer.
	Keys   string         `json:"keys,omitempty" yaml:"keys,omitempty"`
	CA     string         `json:"ca,omitempty" yaml:"ca,omitempty"` // certificates in PEM to trust when the keys are fetched
	Robots []TrustedRobot `json:"robots" yaml:"robots"`
	// PasswordLifetime, such as 2h, lets a workload exchange its token for a password that is valid for so
	// long. If empty, it cannot.
	PasswordLifetime string `json:"passwordLifetime,omitempty" yaml:"passwordLifetime,omitempty"`
}

// WorkloadPassword is the response of POST /flotilla/v1/tokens/exchange.
type WorkloadPassword struct {
	Username string    `json:"username"` // the robot
	Password string    `json:"password"`
	Expires  time.Time `json:"expires"`
}

// TrustedRobot names a robot, and the claims that a token must have to log in as that robot.
type TrustedRobot struct {
	Robot  string            `json:"robot" yaml:"robot"`
	Claims map[string]string `json:"claims" yaml:"claims"` // a value that ends in * is a prefix
}
