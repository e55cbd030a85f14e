package registrytest

import (
	"net/http"
	"time"
)

// System identifies a real registry that a Server can imitate, by its host in image references.
type System string

// The systems that can be imitated.
const (
	DockerHub    System = "docker.io"
	GitHub       System = "ghcr.io"
	Google       System = "europe-docker.pkg.dev"
	Amazon       System = "123456789012.dkr.ecr.eu-west-1.amazonaws.com"
	Quay         System = "quay.io"
	GitLab       System = "registry.gitlab.com"
	Artifactory  System = "acme.jfrog.io"
	Huawei       System = "swr.cn-north-4.myhuaweicloud.com"
	Harbor       System = "harbor.example"
	Azure        System = "acme.azurecr.io"
	AmazonPublic System = "public.ecr.aws"
	Zot          System = "zot.example"      // with a policy for anonymous clients
	Nexus        System = "nexus.example"    // at the port of a connector
	Proxied      System = "proxied.example"  // Artifactory behind a proxy that redirects to its API path
	Legacy       System = "legacy.example"   // combines the habits of old versions of Harbor and distribution
	Plain        System = "registry.example" // follows the specification and needs no login
)

// Systems returns every System.
func Systems() []System {
	return []System{DockerHub, GitHub, Google, Amazon, Quay, GitLab, Artifactory, Huawei, Harbor, Plain, Azure, AmazonPublic, Legacy, Zot, Nexus, Proxied}
}

// quirks lists how a system differs from the specification.
type quirks struct {
	prefix  string // prepended to repository names by Server.Name
	apiPath string // requests for /v2/ are redirected below this path, on the same host

	scheme          string // "Bearer", "Basic", or "" for no authentication
	user            string
	password        string
	service         string
	realm           string // URL path of the token server
	hasTokenHost    bool   // the token server is on another host
	tokenTTL        time.Duration
	omitsExpiry     bool   // token responses lack expires_in
	tokenField      string // the JSON field that holds the token; "" for both standard fields
	postStatus      int    // status of a POST to the token server; 0 issues a token
	refusesScope    bool   // the token server answers 403 instead of issuing a token without access
	acceptsBasic    bool   // the API accepts Basic authentication as well as tokens
	hasExampleScope bool   // the challenge of /v2/ has a placeholder scope
	hidesMissing    bool   // a missing repository is answered like a private one
	listAction      string // the token's scope needs this action to list tags; "" for pull
	redirectsToken  bool   // the realm redirects to its path with a trailing slash
	refusesBlobHead bool   // every HEAD for a blob gets 401

	rotatesPassword   bool // Server.Expire replaces the password
	admitsAnonymous   bool // /v2/ and public repositories send no challenge
	listsPublic       bool // the catalog sends no challenge, and shows anonymous clients the public repositories
	lacksCatalogScope bool // the token server answers the catalog's scope with 400; a token without a scope lists

	storage        blobLocation
	requiresAccept bool // an index is 404 unless the Accept header lists its type
	hasETags       bool // a manifest's ETag is its digest, and a match with If-None-Match gets a 304 without headers

	pageSize         int    // the most names on one page
	maxPageSize      int    // a larger n parameter is an error; 0 for no limit
	pageTokenParam   string // query parameter for an opaque page token; "" pages by the last name
	linkOmits        string // a part of the path that Link headers omit
	linkPrefix       string // Link headers are absolute, and begin with this path, which answers 400
	hasVerboseTags   bool   // tag lists have additional fields, as Google's do
	hasReferrers     bool   // the referrers API exists
	referrersStatus  int    // status of the referrers route if the API does not exist; 0 for 404, and 302 redirects to a web page that answers 429
	readsTagAsDigest bool   // a missing tag sha256-HEX names that digest
	omitsTagLinks    bool   // tag lists have no Link header
	maxCatalogPage   int    // a larger n parameter for the catalog gets 400; 0 for no limit
	hasCatalog       bool   // /v2/_catalog exists; without listsPublic, for accounts only

	pullLimit int // manifest downloads per account or address in pullWindow; 0 for no limit
}

// blobLocation says from where a system serves blob content.
type blobLocation int

const (
	storageInline     blobLocation = iota // the API sends the bytes itself
	storageSameHost                       // the API redirects to another path on its host
	storageSecondHost                     // the API redirects to a signed URL on another host, which refuses credentials
)

const pullWindow = 6 * time.Hour

func quirksOf(system System) quirks {
	switch system {
	case DockerHub:
		return quirks{
			prefix: "library/", scheme: "Bearer", user: "ann", password: "dckr_pat_1", service: "registry.docker.io",
			realm: "/token", hasTokenHost: true, tokenTTL: 5 * time.Minute, hidesMissing: true, storage: storageSecondHost, pageSize: 100, pullLimit: 100,
		}
	case GitHub:
		return quirks{
			prefix: "acme/", scheme: "Bearer", user: "ann", password: "ghp_1", service: "ghcr.io", realm: "/token",
			tokenTTL: 5 * time.Minute, omitsExpiry: true, refusesScope: true, hasExampleScope: true, hidesMissing: true, storage: storageSecondHost, requiresAccept: true, pageSize: 100,
			referrersStatus: http.StatusFound,
		}
	case Google:
		return quirks{
			prefix: "acme/images/", scheme: "Bearer", user: "_json_key", password: "{\n  \"type\": \"service_account\"\n}\n",
			realm: "/v2/token", tokenTTL: time.Hour, tokenField: "token", postStatus: http.StatusNotFound, storage: storageSameHost, pageSize: 10_000,
			hasVerboseTags: true, hasReferrers: true, hasCatalog: true,
		}
	case Amazon:
		return quirks{
			scheme: "Basic", user: "AWS", password: "first", rotatesPassword: true, storage: storageSecondHost, pageSize: 100, maxPageSize: 1000, pageTokenParam: "last", hasReferrers: true, hasCatalog: true,
		}
	case Quay:
		return quirks{
			prefix: "acme/", scheme: "Bearer", user: "acme+robot", password: "ROBOT", realm: "/v2/auth", tokenTTL: time.Hour, listsPublic: true, lacksCatalogScope: true,
			omitsExpiry: true, tokenField: "token", postStatus: http.StatusMethodNotAllowed, storage: storageSecondHost, pageSize: 100, pageTokenParam: "next_page", hasReferrers: true, hasCatalog: true,
		}
	case GitLab:
		return quirks{
			prefix: "acme/shop/", scheme: "Bearer", user: "gitlab+deploy-token-1", password: "gldt-1", service: "container_registry",
			realm: "/jwt/auth", hasTokenHost: true, tokenTTL: 5 * time.Minute, omitsExpiry: true, tokenField: "token", postStatus: http.StatusNotFound, hidesMissing: true, pageSize: 100,
			readsTagAsDigest: true, hasETags: true,
		}
	case Artifactory:
		return quirks{
			prefix: "docker-remote/acme/", scheme: "Bearer", user: "ann", password: "AKC1", realm: "/artifactory/api/docker/docker-remote/v2/token",
			tokenTTL: time.Hour, postStatus: http.StatusUnauthorized, acceptsBasic: true, storage: storageSameHost, pageSize: 1000, linkOmits: "docker-remote/", hasReferrers: true, hasCatalog: true,
		}
	case Huawei:
		return quirks{
			prefix: "acme/", scheme: "Bearer", user: "cn-north-4@AK1", password: "login-key", realm: "/token", tokenTTL: 30 * time.Minute, pageSize: 100,
		}
	case Harbor:
		return quirks{
			prefix: "library/", scheme: "Bearer", user: "robot$mirror", password: "robot", service: "harbor-registry", realm: "/service/token",
			tokenTTL: 30 * time.Minute, tokenField: "token", postStatus: http.StatusMethodNotAllowed, acceptsBasic: true, pageSize: 100, hasReferrers: true, hasCatalog: true,
		}
	case Azure:
		return quirks{
			prefix: "acme/", scheme: "Bearer", user: "scope-map-token", password: "acr-1", service: "acme.azurecr.io", realm: "/oauth2/token",
			tokenTTL: time.Hour, omitsExpiry: true, tokenField: "access_token", listAction: "metadata_read", storage: storageSecondHost, pageSize: 1000, hasReferrers: true, hasCatalog: true,
		}
	case AmazonPublic:
		return quirks{
			prefix: "acme/", scheme: "Bearer", user: "AWS", password: "public-1", service: "public.ecr.aws", realm: "/token/",
			tokenTTL: 12 * time.Hour, omitsExpiry: true, tokenField: "token", refusesBlobHead: true, storage: storageSecondHost, pageSize: 1000,
		}
	case Zot:
		return quirks{
			scheme: "Basic", user: "ann", password: "zot-1", admitsAnonymous: true, listsPublic: true, pageSize: 1000, hasReferrers: true, hasCatalog: true,
		}
	case Nexus:
		return quirks{
			scheme: "Bearer", user: "ann", password: "nexus-1", realm: "/v2/token", tokenTTL: time.Hour, omitsExpiry: true, tokenField: "token",
			acceptsBasic: true, pageSize: 1000, linkPrefix: "/repository/docker-hosted", hasCatalog: true,
		}
	case Proxied:
		return quirks{
			apiPath: "/artifactory/api/docker/docker-local", scheme: "Bearer", user: "ann", password: "AKC2", realm: "/artifactory/api/docker/docker-local/v2/token",
			tokenTTL: time.Hour, storage: storageSameHost, pageSize: 1000, hasReferrers: true, hasCatalog: true,
		}
	case Legacy:
		return quirks{
			prefix: "library/", scheme: "Bearer", user: "ann", password: "legacy-1", service: "legacy", realm: "/token/", redirectsToken: true,
			tokenTTL: 30 * time.Minute, pageSize: 1000, omitsTagLinks: true, referrersStatus: http.StatusUnauthorized, hasCatalog: true, maxCatalogPage: 100,
		}
	}
	return quirks{pageSize: 100, hasReferrers: true, hasCatalog: true, hasETags: true}
}
