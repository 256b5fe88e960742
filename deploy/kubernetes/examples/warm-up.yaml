# A team loads and pins its own dataset before it trains. The job ends once all of it is cached. An operator makes
# the token, in the team's namespace:
#
#   kubectl -n millpond exec millpond-coordinator-0 -- millpond token create --role team --mount /datasets --ttl 90d |
#       kubectl create secret generic team-token --from-file=token=/dev/stdin
apiVersion: batch/v1
kind: Job
metadata: {name: warm-up}
spec:
  backoffLimit: 3
  template:
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      securityContext: {runAsNonRoot: true, runAsUser: 10001}
      containers:
        # As an init container of a training pod, it makes that pod wait for its data.
        - name: warm-up
          image: millpond:0.10.0 # Name the place to which you pushed the image.
          command: [millpond, load, /datasets, --pin, --wait]
          env:
            - {name: MILLPOND_COORDINATOR, value: "millpond-coordinator.millpond.svc:7000"}
            - {name: MILLPOND_TOKEN_FILE, value: /etc/team/token}
          volumeMounts:
            - {name: token, mountPath: /etc/team, readOnly: true}
      volumes:
        - {name: token, secret: {secretName: team-token}}
