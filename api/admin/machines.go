package admin

import (
	"strings"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// MaxReportedImages limits MachineReport.Images.
const MaxReportedImages = 500

// The values of MachineReport.Verdict.
const (
	MachineUsesMesh     = "yes"     // a pull through the machine's runtime has reached the mesh
	MachineBypassesMesh = "no"      // such a pull has failed, or the runtime cannot be configured
	MachineUnknown      = "unknown" // the files are written, but the agent cannot reach the runtime
)

// The values of RunningImage.State.
const (
	ContainerReady   = "ready"   // it has been ready for 30 seconds
	ContainerUnready = "unready" // it starts, crashes, or fails its readiness probe
)

// MachineReport is the report that the agent of one machine of a Kubernetes cluster sends to the mesh.
type MachineReport struct {
	Cluster string `json:"cluster,omitempty"` // tells apart the clusters that share a mesh
	Machine string `json:"machine"`
	// Expected is the number of machines of the cluster that should have an agent, or 0 if that is unknown.
	Expected int            `json:"expected,omitempty"`
	Verdict  string         `json:"verdict"`
	Cause    string         `json:"cause,omitempty"` // why the verdict is not MachineUsesMesh
	Images   []RunningImage `json:"images,omitempty"`
}

// RunningImage is an image that a machine needs to start one of its pods again.
type RunningImage struct {
	Name     string        `json:"name"`               // as the pod spells it, such as nginx:1.27
	Digest   digest.Digest `json:"digest,omitempty"`   // of the manifest or index that runs; empty before the first pull
	Platform string        `json:"platform,omitempty"` // of the machine, such as linux/arm64
	// AliasDigest replaces Digest if the runtime knows the image under another repository, as after a promotion. The two
	// manifests can differ, so it counts only if the repository of Name has it.
	AliasDigest digest.Digest `json:"aliasDigest,omitempty"`
	// State is the worst among the machine's containers with this image. It is empty if none is meant to stay ready, as for
	// jobs, init containers and terminating pods, and if the agent does not report it.
	State string `json:"state,omitempty"`
}

// ParseName splits Name as a container runtime does: a name without a host is one of Docker Hub. The Repo of name
// has no host.
func (i RunningImage) ParseName() (host string, name ImageName, err error) {
	const dockerHub = "docker.io"
	host, rest, hasFolder := strings.Cut(i.Name, "/")
	if !hasFolder || (!strings.ContainsAny(host, ".:") && host != "localhost") {
		host, rest = dockerHub, i.Name
	}
	if name, err = parseImageName(rest); err != nil {
		return "", ImageName{}, oci.ErrNameInvalid.Because("the name is not that of an image in a registry").Wrap(err)
	}
	host = strings.ToLower(host)
	if host == "index.docker.io" {
		host = dockerHub
	}
	if host == dockerHub && !strings.Contains(name.Repo, "/") {
		name.Repo = "library/" + name.Repo
	}
	return host, name, nil
}

// MachineList is the response of GET /flotilla/v1/machines. Its lists begin with what needs attention, and have
// only what the client may see. Summary counts all.
type MachineList struct {
	Summary  sitelist.RunningSummary `json:"summary"`
	Machines []MachineStatus         `json:"machines"`
	Images   []RunningImageStatus    `json:"images"`
	// Unreported counts the machines that should have an agent, but have not reported lately.
	Unreported int      `json:"unreported,omitempty"`
	Silent     []string `json:"silent,omitempty"` // names of members that did not respond
}

// MachineStatus is the latest report of a machine.
type MachineStatus struct {
	Cluster string        `json:"cluster,omitempty"`
	Machine string        `json:"machine"`
	Account string        `json:"account"`
	Verdict string        `json:"verdict"`
	Cause   string        `json:"cause,omitempty"`
	Images  int           `json:"images"`
	Age     time.Duration `json:"age"`
}

// RunningImageStatus says whether the mesh holds an image that machines run.
type RunningImageStatus struct {
	Name string `json:"name"` // as a pod spells it
	// Repository is empty if the reporting account cannot pull the image from this mesh. Account is that account then.
	Repository string        `json:"repository,omitempty"`
	Account    string        `json:"account,omitempty"`
	Digest     digest.Digest `json:"digest,omitempty"`
	// Held means that the tag and the digest can be pulled for the machines' platforms without any link, and that each
	// blob is on two live nodes if the mesh has two.
	Held     bool     `json:"held"`
	Cause    string   `json:"cause,omitempty"`    // why it is not held
	Machines []string `json:"machines,omitempty"` // the first few that run it; only for administrators and auditors
	// Blocked is the blocked manifest that runs: the image itself, or its platform.
	Blocked digest.Digest `json:"blocked,omitempty"`
}
