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
	// MachineSilent says that the agent cannot list the pods, so its images may be outdated. A MachineStatus shows it as
	// MachineUnknown. Earlier versions refuse such a report, so the machine is silent for them too.
	MachineSilent = "silent"
)

// The values of RunningImage.State.
const (
	ContainerReady   = "ready"   // it has been ready for 30 seconds
	ContainerUnready = "unready" // it starts, crashes, or fails its readiness probe
)

// The values of RunningImage.Phase.
const (
	PodUnscheduled = "unscheduled" // the pod has no machine yet
	PodTemplate    = "template"    // a CronJob will create the pod
	PodEnded       = "ended"       // all pods with the image have ended; the mesh keeps it, but it does not run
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
	Name string `json:"name"` // as the pod spells it, such as nginx:1.27
	// Digest is that of the runtime's imageID, and empty before the first pull. It may be of any manifest or index under which the
	// runtime has received the same image.
	Digest   digest.Digest `json:"digest,omitempty"`
	Platform string        `json:"platform,omitempty"` // of the machine, such as linux/arm64
	// AliasDigest replaces Digest if the imageID names another repository, and AliasName is that repository with its host.
	AliasDigest digest.Digest `json:"aliasDigest,omitempty"`
	AliasName   string        `json:"aliasName,omitempty"`
	// State is the worst among the machine's containers with this image. It is empty if none is meant to stay ready, as for
	// jobs, init containers and terminating pods, and if the agent does not report it.
	State string `json:"state,omitempty"`
	// Pod is NAMESPACE/NAME of one pod with this image and State, or of a CronJob. Phase is empty if it is on the machine, and
	// has not ended.
	Pod   string `json:"pod,omitempty"`
	Phase string `json:"phase,omitempty"`
	// NeverPulls says that all containers with the image have the imagePullPolicy Never, so the mesh need not have it.
	NeverPulls bool `json:"neverPulls,omitempty"`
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
	// Pods describes the first few that have it, such as "pod shop/till-1 on n1"; only for administrators and auditors.
	Pods []string `json:"pods,omitempty"`
	// Blocked is the blocked manifest that runs: the image itself, or its platform.
	Blocked digest.Digest `json:"blocked,omitempty"`
}
