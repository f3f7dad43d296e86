package main

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"path"

	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
)

// frozenCluster answers a client from memory. It has the objects by resource name, and they never change.
type frozenCluster map[string][]json.RawMessage

func newClient(objects []json.RawMessage) kubernetes.Interface {
	cluster := frozenCluster{}
	for _, object := range objects {
		var kind metav1.TypeMeta
		check(json.Unmarshal(object, &kind))
		plural, _ := meta.UnsafeGuessKindToResource(kind.GroupVersionKind())
		cluster[plural.Resource] = append(cluster[plural.Resource], object)
	}
	return listingClient{must(kubernetes.NewForConfig(&rest.Config{Transport: cluster, QPS: -1}))}
}

// listingClient makes informers start with a list, instead of a watch with initial events.
type listingClient struct{ kubernetes.Interface }

func (listingClient) IsWatchListSemanticsUnSupported() bool { return true }

func (cluster frozenCluster) RoundTrip(request *http.Request) (*http.Response, error) {
	response := &http.Response{StatusCode: http.StatusOK, Header: http.Header{"Content-Type": {"application/json"}}, Body: http.NoBody}
	switch {
	case request.Method != http.MethodGet:
		response.StatusCode = http.StatusNotFound
	case request.URL.Query().Has("watch"):
		silent, writer := io.Pipe()
		context.AfterFunc(request.Context(), func() { writer.Close() })
		response.Body = silent
	default:
		list := map[string]any{"metadata": metav1.ListMeta{ResourceVersion: "1"}, "items": cluster[path.Base(request.URL.Path)]}
		response.Body = io.NopCloser(bytes.NewReader(must(json.Marshal(list))))
	}
	return response, nil
}
