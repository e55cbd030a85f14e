package kubeapi

import (
	"context"
	"encoding/json"
	"net/http"
	"net/url"
	"slices"
	"time"
)

// maxListSize limits a response. The largest is a list of pods: a machine has some hundreds, of up to a few tens of KiB each.
const maxListSize = 32 << 20

// Pod has the fields of a pod that say which images it needs, and whether they are ready.
type Pod struct {
	Metadata struct {
		Namespace, Name   string
		OwnerReferences   []struct{ Kind string }
		DeletionTimestamp time.Time // zero unless the pod terminates
	}
	Spec   PodSpec
	Status struct {
		Phase                                                                string
		InitContainerStatuses, ContainerStatuses, EphemeralContainerStatuses []ContainerStatus
		Conditions                                                           []PodCondition
	}
}

// PodCondition is a condition of a pod, such as Ready.
type PodCondition struct {
	Type, Status       string
	LastTransitionTime time.Time
}

// PodSpec is the specification of a pod, or of the pods that a controller will create.
type PodSpec struct {
	InitContainers, Containers, EphemeralContainers []Container
	Volumes                                         []struct{ Image struct{ Reference string } }

	NodeSelector map[string]string
	Affinity     struct {
		NodeAffinity struct {
			Required struct{ NodeSelectorTerms []nodeSelectorTerm } `json:"requiredDuringSchedulingIgnoredDuringExecution"`
		}
	}
}

type nodeSelectorTerm struct{ MatchExpressions []labelRequirement }

type labelRequirement struct {
	Key, Operator string
	Values        []string
}

// AllowsNodeLabel reports whether the pod's selector and required affinity accept a node on which the label key has this value.
func (s PodSpec) AllowsNodeLabel(key, value string) bool {
	if wanted, isSet := s.NodeSelector[key]; isSet && wanted != value {
		return false
	}
	excludes := func(r labelRequirement) bool {
		isNamed := slices.Contains(r.Values, value)
		return r.Key == key && ((r.Operator == "In" && !isNamed) || (r.Operator == "NotIn" && isNamed))
	}
	terms := s.Affinity.NodeAffinity.Required.NodeSelectorTerms
	allows := func(t nodeSelectorTerm) bool { return !slices.ContainsFunc(t.MatchExpressions, excludes) }
	return len(terms) == 0 || slices.ContainsFunc(terms, allows)
}

// CronJob has the template of the pods that a CronJob will create.
type CronJob struct {
	Metadata struct{ Namespace, Name string }
	Spec     struct {
		JobTemplate struct {
			Spec struct{ Template Pod }
		}
	}
}

// Container is a container in the specification of a pod. Its name is unique within the pod.
type Container struct {
	Name, Image     string
	ImagePullPolicy string
	RestartPolicy   string // "Always" makes an init container a sidecar
}

// ContainerStatus is the kubelet's status of a container. ImageID is empty until the image has been pulled.
type ContainerStatus struct {
	Name, ImageID string
	Ready         bool
	State         struct{ Running struct{ StartedAt time.Time } }
}

// ListPods returns the pods of a node that have not ended. A node may have thousands of evicted ones.
func (c *Client) ListPods(ctx context.Context, node string) ([]Pod, error) {
	return c.listPods(ctx, url.Values{"fieldSelector": {"spec.nodeName=" + node + ",status.phase!=Succeeded,status.phase!=Failed"}})
}

// ListUnscheduledPods returns the pods that wait for a node.
func (c *Client) ListUnscheduledPods(ctx context.Context) ([]Pod, error) {
	return c.listPods(ctx, url.Values{"fieldSelector": {"spec.nodeName=,status.phase=Pending"}})
}

// ListEndedJobPods returns the pods of Jobs that have ended on a node.
func (c *Client) ListEndedJobPods(ctx context.Context, node string) ([]Pod, error) {
	// A field selector cannot say "Succeeded or Failed".
	fields := "spec.nodeName=" + node + ",status.phase!=Pending,status.phase!=Running,status.phase!=Unknown"
	return c.listPods(ctx, url.Values{"fieldSelector": {fields}, "labelSelector": {"job-name"}})
}

// listPods returns the selected pods of all namespaces, from the API server's cache.
func (c *Client) listPods(ctx context.Context, query url.Values) ([]Pod, error) {
	query.Set("resourceVersion", "0")
	return listItems[Pod](ctx, c, "/api/v1/pods?"+query.Encode())
}

// ListCronJobs returns the CronJobs of all namespaces, from the API server's cache.
func (c *Client) ListCronJobs(ctx context.Context) ([]CronJob, error) {
	return listItems[CronJob](ctx, c, "/apis/batch/v1/cronjobs?resourceVersion=0")
}

func listItems[T Pod | CronJob](ctx context.Context, c *Client, path string) (items []T, _ error) {
	list, err := c.send(ctx, http.MethodGet, path, nil, func(body *json.Decoder, o *Object) (err error) {
		o.Kind, items, err = decodeList[T](body)
		return err
	})
	if err == nil && list.StatusCode != http.StatusOK {
		err = list.Refusal()
	}
	return items, err
}

// decodeList reads one item at a time, so that the text of a long list is never in memory.
func decodeList[T Pod | CronJob](body *json.Decoder) (kind string, items []T, _ error) {
	if _, err := body.Token(); err != nil {
		return "", nil, err
	}
	for body.More() {
		key, err := body.Token()
		switch {
		case err != nil:
		case key == "kind":
			err = body.Decode(&kind)
		case key == "items":
			items, err = decodeItems[T](body)
		default:
			err = body.Decode(new(json.RawMessage))
		}
		if err != nil {
			return "", nil, err
		}
	}

	// Without its closing brace, the list may have been cut.
	_, err := body.Token()
	return kind, items, err
}

func decodeItems[T Pod | CronJob](body *json.Decoder) (items []T, _ error) {
	if opening, err := body.Token(); err != nil || opening == nil { // an empty list may be null
		return nil, err
	}
	for body.More() {
		var item T
		if err := body.Decode(&item); err != nil {
			return nil, err
		}
		items = append(items, item)
	}
	_, err := body.Token()
	return items, err
}
