# Three pods must start together, and the nodes have devices for two.
#
# before: kubectl patch "$(kubectl get nodes -o name | head -n 1)" --subresource status --type merge -p '{"status": {"capacity": {"example.com/tpu": "2"}, "allocatable": {"example.com/tpu": "2"}}}'
# ask: podgroup/train
# cause: PodGroupDoesNotFit
# says: it lacks 1 of example.com/tpu
# works: kubectl wait podgroup/train --for=condition=PodGroupInitiallyScheduled --timeout=1s
# cleanup: kubectl delete job/train podgroup/train
# cleanup: kubectl patch "$(kubectl get nodes -o name | head -n 1)" --subresource status --type merge -p '{"status": {"capacity": {"example.com/tpu": null}, "allocatable": {"example.com/tpu": null}}}'
apiVersion: scheduling.k8s.io/v1beta1
kind: PodGroup
metadata: {name: train}
spec:
  schedulingPolicy: {gang: {minCount: 3}}
---
apiVersion: batch/v1
kind: Job
metadata: {name: train}
spec:
  parallelism: 3
  template:
    spec:
      schedulingGroup: {podGroupName: train}
      restartPolicy: Never
      containers:
      - name: worker
        image: corten/demo:1
        resources: {limits: {example.com/tpu: 1}}
