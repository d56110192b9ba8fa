# A Cluster that moves sealed segments to an S3 server beside it. `make kind` runs it on kind. On another cluster:
#
#   kubectl create namespace minio-example
#   kubectl create secret generic records-credentials --namespace minio-example \
#     --from-literal AWS_ACCESS_KEY_ID=strandline --from-literal AWS_SECRET_ACCESS_KEY="$(openssl rand -hex 20)"
#   kubectl apply --namespace minio-example -k manifests/examples/minio
#
# The S3 server and the brokers share that Secret and wait for it. Records in the topic `history` reach the bucket after
# about a minute. Watch the STORED column of `kubectl get topics.strandline.io --watch --namespace minio-example`.
#
# Any S3-compatible server works. To use an existing one, apply only cluster.yaml, with your own bucket, endpointUrl,
# region and Secret.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - s3-server.yaml
  - cluster.yaml
images:
  # Silo is a maintained fork of MinIO, whose own images can no longer be pulled anonymously. Any MinIO image with `sh` and
  # `mc` works. The digest covers amd64 and arm64, and takes precedence over the tag.
  - name: s3-server
    newName: docker.io/pgsty/silo
    newTag: RELEASE.2026-11-12T00-00-00Z
    digest: sha256:c20d112390b9a9ce8c11b8af95ad35bcaa62f4759663c09c936cd8d2b511f329
