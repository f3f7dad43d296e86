// Package suite runs the Gateway API's conformance suite as it is. Its flags choose the profiles.
package suite

import (
	"testing"

	"sigs.k8s.io/gateway-api/conformance"
)

func TestConformance(t *testing.T) {
	conformance.RunConformance(t)
}
