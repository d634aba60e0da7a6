# Runs the container of a Functions app, such as that of the samples isolated, python and node. The names and the limits
# match deploy/keda/workers-external.yaml, which scales this Deployment. Change the image, and create two Secrets:
#
#   kubectl create secret generic orders-durahub \
#     --from-literal=connection-string='Endpoint=http://durahub.durahub.svc.cluster.local:8080;TaskHub=orders'
#   kubectl create secret generic orders-function-keys \
#     --from-literal=host.master="$(openssl rand -hex 32)" \
#     --from-literal=host.function.default="$(openssl rand -hex 32)" \
#     --from-literal=host.systemKey.durabletask_extension="$(openssl rand -hex 32)"
#
# The host cannot add keys to this Secret. For an HTTP function NAME that needs a key, also add functions.NAME.default,
# with the name in lower case.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: orders-workers
spec:
  # KEDA sets the number of replicas. An app with HTTP triggers needs a minReplicaCount of at least 1.
  selector:
    matchLabels:
      app: orders-workers
  template:
    metadata:
      labels:
        app: orders-workers
    spec:
      # Keep this above storageProvider.drainTimeout of host.json, which is 5 minutes by default. In Kubernetes, the
      # Functions host may use all of this time even if it has no work.
      terminationGracePeriodSeconds: 330
      containers:
        - name: app
          image: REGISTRY/greetings:1
          ports:
            - name: http
              containerPort: 80
          readinessProbe:
            httpGet:
              path: /
              port: http
          env:
            - name: DurahubConnection
              valueFrom:
                secretKeyRef:
                  name: orders-durahub
                  key: connection-string
            # These limits override host.json. Each one equals maxConcurrentWorkItemsCount of its trigger in KEDA.
            - name: AzureFunctionsJobHost__extensions__durableTask__maxConcurrentOrchestratorFunctions
              value: "20"
            - name: AzureFunctionsJobHost__extensions__durableTask__maxConcurrentActivityFunctions
              value: "20"
            - name: AzureFunctionsJobHost__extensions__durableTask__maxConcurrentEntityFunctions
              value: "20"
            # All replicas read the same keys, so that each one accepts the management URLs of the others.
            - name: AzureWebJobsSecretStorageType
              value: kubernetes
          volumeMounts:
            - name: function-keys
              mountPath: /run/secrets/functions-keys
              readOnly: true
      volumes:
        - name: function-keys
          secret:
            secretName: orders-function-keys
