// Command fakecloud is upstream's cloud controller manager, with its node, node lifecycle, route and service controllers,
// over a cloud that consists of three files in the directory $CLOUD_DIR. The test writes machines.json. This program
// writes routes.json and balancers.json, and the test then acts as the cloud's router and load balancer.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"

	v1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/wait"
	cloudprovider "k8s.io/cloud-provider"
	"k8s.io/cloud-provider/app"
	"k8s.io/cloud-provider/app/config"
	"k8s.io/cloud-provider/names"
	"k8s.io/cloud-provider/options"
	"k8s.io/component-base/cli"
	cliflag "k8s.io/component-base/cli/flag"
	"k8s.io/klog/v2"
)

// A machine is one entry of machines.json, whose keys are the machines' names.
type machine struct {
	Addresses []v1.NodeAddress `json:"addresses"`
	IsOff     bool             `json:"isOff"`
}

// A balancer is one entry of balancers.json, whose keys are the Services' names.
type balancer struct {
	Nodes []string `json:"nodes"`
}

// The address that every load balancer gets.
const balancerAddress = "198.51.100.80"

type cloud struct {
	dir  string
	lock sync.Mutex
}

func main() {
	settings, err := options.NewCloudControllerManagerOptions()
	if err != nil {
		klog.Fatal(err)
	}
	start := func(*config.CompletedConfig) cloudprovider.Interface {
		return &cloud{dir: os.Getenv("CLOUD_DIR")}
	}
	os.Exit(cli.Run(app.NewCloudControllerManagerCommand(
		settings, start, app.DefaultInitFuncConstructors, names.CCMControllerAliases(), cliflag.NamedFlagSets{}, wait.NeverStop)))
}

// read returns the entries of a file. A file that does not exist has none.
func read[T any](c *cloud, file string) (map[string]T, error) {
	entries := map[string]T{}
	text, err := os.ReadFile(filepath.Join(c.dir, file))
	if errors.Is(err, fs.ErrNotExist) {
		return entries, nil
	}
	if err != nil {
		return nil, err
	}
	return entries, json.Unmarshal(text, &entries)
}

// set changes one entry of a file, or removes the entry if value is nil.
func set[T any](c *cloud, file, key string, value *T) error {
	c.lock.Lock()
	defer c.lock.Unlock()
	entries, err := read[T](c, file)
	if err != nil {
		return err
	}
	delete(entries, key)
	if value != nil {
		entries[key] = *value
	}
	text, err := json.Marshal(entries)
	if err != nil {
		return err
	}
	path := filepath.Join(c.dir, file)
	if err := os.WriteFile(path+".new", text, 0o644); err != nil {
		return err
	}
	return os.Rename(path+".new", path)
}

func (c *cloud) Initialize(cloudprovider.ControllerClientBuilder, <-chan struct{}) {}
func (c *cloud) LoadBalancer() (cloudprovider.LoadBalancer, bool)                  { return c, true }
func (c *cloud) InstancesV2() (cloudprovider.InstancesV2, bool)                    { return c, true }
func (c *cloud) Routes() (cloudprovider.Routes, bool)                              { return c, true }
func (c *cloud) Instances() (cloudprovider.Instances, bool)                        { return nil, false }
func (c *cloud) Zones() (cloudprovider.Zones, bool)                                { return nil, false }
func (c *cloud) Clusters() (cloudprovider.Clusters, bool)                          { return nil, false }
func (c *cloud) ProviderName() string                                              { return "fake" }
func (c *cloud) HasClusterID() bool                                                { return true }

// find returns the provider ID and the machine of a Node, or cloudprovider.InstanceNotFound. Like real clouds, it goes by
// the Node's name only while the Node has no provider ID.
func (c *cloud) find(node *v1.Node) (string, machine, error) {
	machines, err := read[machine](c, "machines.json")
	if err != nil {
		return "", machine{}, err
	}
	for name, found := range machines {
		id := "fake://" + name
		if node.Spec.ProviderID == id || node.Spec.ProviderID == "" && node.Name == name {
			return id, found, nil
		}
	}
	return "", machine{}, cloudprovider.InstanceNotFound
}

func (c *cloud) InstanceExists(_ context.Context, node *v1.Node) (bool, error) {
	_, _, err := c.find(node)
	if errors.Is(err, cloudprovider.InstanceNotFound) {
		return false, nil
	}
	return err == nil, err
}

func (c *cloud) InstanceShutdown(_ context.Context, node *v1.Node) (bool, error) {
	_, found, err := c.find(node)
	return found.IsOff, err
}

func (c *cloud) InstanceMetadata(_ context.Context, node *v1.Node) (*cloudprovider.InstanceMetadata, error) {
	id, found, err := c.find(node)
	if err != nil {
		return nil, err
	}
	return &cloudprovider.InstanceMetadata{
		ProviderID:       id,
		InstanceType:     "small",
		NodeAddresses:    found.Addresses,
		Zone:             "north-a",
		Region:           "north",
		AdditionalLabels: map[string]string{"cloud.example.com/rack": "7"},
	}, nil
}

// ListRoutes reads routes.json, which has the name of a node for each pod CIDR.
func (c *cloud) ListRoutes(context.Context, string) ([]*cloudprovider.Route, error) {
	entries, err := read[types.NodeName](c, "routes.json")
	var routes []*cloudprovider.Route
	for cidr, node := range entries {
		routes = append(routes, &cloudprovider.Route{Name: cidr, DestinationCIDR: cidr, TargetNode: node})
	}
	return routes, err
}

func (c *cloud) CreateRoute(_ context.Context, _, _ string, route *cloudprovider.Route) error {
	machines, err := read[machine](c, "machines.json")
	if err != nil {
		return err
	}
	if _, exists := machines[string(route.TargetNode)]; !exists {
		return fmt.Errorf("there is no machine %s", route.TargetNode)
	}
	return set(c, "routes.json", route.DestinationCIDR, &route.TargetNode)
}

func (c *cloud) DeleteRoute(_ context.Context, _ string, route *cloudprovider.Route) error {
	return set[types.NodeName](c, "routes.json", route.DestinationCIDR, nil)
}

func balancerStatus() *v1.LoadBalancerStatus {
	return &v1.LoadBalancerStatus{Ingress: []v1.LoadBalancerIngress{{IP: balancerAddress}}}
}

func (c *cloud) GetLoadBalancerName(_ context.Context, _ string, service *v1.Service) string {
	return service.Name
}

func (c *cloud) GetLoadBalancer(_ context.Context, _ string, service *v1.Service) (*v1.LoadBalancerStatus, bool, error) {
	balancers, err := read[balancer](c, "balancers.json")
	_, exists := balancers[service.Name]
	return balancerStatus(), exists, err
}

func (c *cloud) EnsureLoadBalancer(ctx context.Context, cluster string, service *v1.Service, nodes []*v1.Node) (*v1.LoadBalancerStatus, error) {
	for _, port := range service.Spec.Ports {
		if port.Protocol != v1.ProtocolTCP {
			return nil, fmt.Errorf("this cloud balances no %s", port.Protocol)
		}
	}
	return balancerStatus(), c.UpdateLoadBalancer(ctx, cluster, service, nodes)
}

func (c *cloud) UpdateLoadBalancer(_ context.Context, _ string, service *v1.Service, nodes []*v1.Node) error {
	var entry balancer
	for _, node := range nodes {
		entry.Nodes = append(entry.Nodes, node.Name)
	}
	slices.Sort(entry.Nodes)
	return set(c, "balancers.json", service.Name, &entry)
}

func (c *cloud) EnsureLoadBalancerDeleted(_ context.Context, _ string, service *v1.Service) error {
	return set[balancer](c, "balancers.json", service.Name, nil)
}
