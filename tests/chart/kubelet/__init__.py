"""As much of Kubernetes as the chart needs, played on one machine: no engine, no image's download, no root.

| file | plays |
|---|---|
| `network.py` | the pods' network |
| `dns.py` | the cluster's DNS |
| `container.py` | the runtime: a root folder, mounts, a process |
| `variables.py` | the environment of a container |
| `volumes.py`, `pod.py` | the kubelet: volumes, probes, restarts, the end |
| `api_server.py` | the API, as far as a pod may ask it |
| `service.py` | a service's address, and who is behind it |
| `cluster.py` | `kubectl apply`, and the controller of a StatefulSet |

All of it lives in namespaces that `try_chart.py` makes, and ends with them.
"""
