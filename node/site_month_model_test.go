package node

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// serviceBuild is an index with one image. As with BuildKit, each build has its own index, even if the image is the same.
type serviceBuild struct {
	repo   string
	image  image
	index  []byte
	digest digest.Digest
}

func newServiceBuild(repo, version string, img image) serviceBuild {
	const format = `{"schemaVersion":2,"mediaType":"application/vnd.oci.image.index.v1+json","annotations":{"build":%q},"manifests":[
		{"mediaType":"application/vnd.oci.image.manifest.v1+json","digest":%q,"size":%d,"platform":{"os":"linux","architecture":"amd64"}}]}`
	index := fmt.Appendf(nil, format, repo+version, img.digest, len(img.manifest))
	return serviceBuild{repo, img, index, digest.FromBytes(index)}
}

// modelPod is what really runs, whatever its runtime reports.
type modelPod struct {
	name  string
	build serviceBuild
	tag   string // empty if the pod names the digest
	state string // see admin.RunningImage.State
	phase string // see admin.RunningImage.Phase
}

// has reports whether the pod is one of b. A pod that names a tag cannot tell two builds of one image apart.
func (p modelPod) has(b serviceBuild) bool {
	return p.build.digest == b.digest || (p.tag != "" && p.build.repo == b.repo && p.build.image.digest == b.image.digest)
}

// modelShop is a site with the one machine of its cluster.
type modelShop struct {
	*cluster
	name, ring string
	runsAPI    bool
	pods       []modelPod
	// names has, as containerd does, each REPO@DIGEST under which an image has arrived.
	names   map[digest.Digest][]string
	listErr string // why the agent cannot list the pods
}

// setPod adds a pod, or replaces the one with its name.
func (s *modelShop) setPod(p modelPod) {
	s.removePod(p.name)
	s.pods = append(s.pods, p)
	if id := p.build.image.digest; p.phase != admin.PodUnscheduled && p.phase != admin.PodTemplate {
		s.names[id] = append(s.names[id], p.build.repo+"@"+p.build.digest.String())
	}
}

func (s *modelShop) removePod(name string) {
	s.pods = slices.DeleteFunc(s.pods, func(p modelPod) bool { return p.name == name })
}

// report sends what the agent would. host is the centre's.
func (s *modelShop) report(host string) {
	report := admin.MachineReport{Machine: "n1", Expected: 1, Verdict: admin.MachineUsesMesh}
	for _, p := range s.pods {
		one := admin.RunningImage{Platform: "linux/amd64", State: p.state, Pod: "pos/" + p.name, Phase: p.phase}
		one.Name = host + p.build.repo + ":" + p.tag
		if p.tag == "" {
			one.Name = host + p.build.repo + "@" + p.build.digest.String()
		}

		if p.phase != admin.PodUnscheduled && p.phase != admin.PodTemplate {
			repo, imageID, _ := strings.Cut(slices.Min(s.names[p.build.image.digest]), "@")
			if repo == p.build.repo {
				one.Digest = digest.Digest(imageID)
			} else {
				one.AliasName = host + repo
				one.AliasDigest = digest.Digest(imageID)
			}
		}
		report.Images = append(report.Images, one)
	}
	if s.listErr != "" {
		report.Verdict = admin.MachineSilent
		report.Cause = s.listErr
	}

	body, _ := json.Marshal(report) // it has only plain fields
	s.operate(0, http.StatusAccepted, http.MethodPost, "machines", body...)
}

// listServicePods returns the pods of a repository that are meant to stay ready.
func (s *modelShop) listServicePods(repo string) []modelPod {
	return slices.DeleteFunc(slices.Clone(s.pods), func(p modelPod) bool { return p.build.repo != repo || p.state == "" })
}

// judge returns the state of a build of the shop's own ring.
func (s *modelShop) judge(b serviceBuild) admin.RunState {
	pods := s.listServicePods(b.repo)
	switch {
	case s.listErr != "":
		return admin.RunUnknown
	case slices.ContainsFunc(pods, func(p modelPod) bool { return p.state != admin.ContainerReady }):
		return admin.RunUnready
	case !slices.ContainsFunc(pods, func(p modelPod) bool { return p.has(b) }):
		return admin.RunAbsent
	case slices.ContainsFunc(pods, func(p modelPod) bool { return !p.has(b) }):
		return admin.RunUnready
	}
	return admin.RunReady
}

// listPodsWith returns the pods that run one of the images, or will.
func (s *modelShop) listPodsWith(images []digest.Digest) []modelPod {
	isClear := func(p modelPod) bool {
		return p.phase == admin.PodEnded || !slices.Contains(images, p.build.image.digest)
	}
	return slices.DeleteFunc(slices.Clone(s.pods), isClear)
}
