//! The commands that are timed. A line starts with the number of runs, which is 0 for a preparation, and with `=` if its work
//! does not depend on the size.

pub(super) struct Group {
    pub(super) name: &'static str,
    pub(super) usual: u32,
    /// What the size counts.
    pub(super) unit: &'static str,
    pub(super) steps: &'static str,
}

pub(super) const GROUPS: &[Group] = &[
    Group {
        name: "services",
        usual: 15,
        unit: "running services",
        steps: r#"0 { services $N 1 "command: [sh, -c, 'seq 20; exec sleep 9999']"; wide; } >app.yml
1 skep stack deploy -c app.yml app
1 sleep 3 # idle
3 skep status || test $? = 1
3 skep service ls
3 skep task ls
3 skep ps
3 skep stack ps app
3 skep stack logs --tail 5 app
3 skep network inspect app_default
3 skep system df
3 skep node maintain --plan node-2
3 skep stack deploy -c app.yml app # unchanged
3 engine '/services?status=true'
3 engine /tasks
3 engine '/containers/json?size=true'
3 engine '/networks/app_default?verbose=true'
3 docker stack ps app
3 metrics
3 dashboard overview
3 dashboard status
3= skep service ps app_s1
3= skep service logs app_s1
3= skep task exec app_s1 true
3= engine /info
3= dashboard services/app_s1
3= skep service run app_s1 true
3= skep service update -q --force app_s1
1 skep service stats --no-stream
1 skep network doctor
1 skep stack restart app
1 skep stack rm app"#,
    },
    Group {
        name: "stacks",
        usual: 50,
        unit: "services without tasks",
        steps: r#"0 services $N 0 'environment: {VERSION: one, NAME: s%n}' >app.yml; services 1 0 'command: [sleep, "9"]' >small.yml
3 skep stack config -c app.yml
1 skep stack deploy -c app.yml app # new
3 skep stack deploy -c app.yml app # unchanged
3 skep stack diff -c app.yml app
1 sed -i 2s/one/two/ app.yml; skep stack deploy -c app.yml app # one changed
1 sed -i s/VERSION/OTHER/ app.yml; skep stack deploy -c app.yml app # all changed
1 skep stack rollback app
3 skep stack history app
3 skep stack ls
3 docker stack ls
3 dashboard overview
1= skep stack deploy -c small.yml small
1= skep stack rm small
1 skep stack rm app
1 docker stack deploy -d -c app.yml other
1 docker stack rm other"#,
    },
    Group {
        name: "dependencies",
        usual: 5,
        unit: "services in a chain",
        steps: r#"0 services $N 1 'command: [sleep, "9999"], depends_on: [%p]' | awk '{ sub(/%p/, NR > 2 ? "s" NR - 2 : "") } 1' >app.yml
1 skep stack deploy -c app.yml app # new
1 sed -i s/9999/9998/ app.yml; skep stack deploy -c app.yml app
1 skep stack rollback app
1 skep stack rm app"#,
    },
    Group {
        name: "secrets",
        usual: 30,
        unit: "secrets and as many configs",
        steps: r#"0 each $N 'echo one >f$n'; services 1 1 "command: [sleep, '9999'], secrets: [$(seq -s, -f f%g $N)], configs: [$(seq -s, -f c%g $N)]" >app.yml
0 { echo secrets:; each $N 'echo "  f$n: {file: f$n}"'; echo configs:; each $N 'echo "  c$n: {file: f$n}"'; } >>app.yml
1 skep stack deploy -c app.yml app # new
3 skep stack deploy -c app.yml app # unchanged
3 skep secret ls
3 engine /secrets
3 engine /configs
3= skep secret inspect app_f1
1 each $N 'echo two >f$n'; skep stack deploy -c app.yml app
1 skep stack rollback app
1 skep stack rm app"#,
    },
    Group {
        name: "networks",
        usual: 10,
        unit: "networks with one task each",
        steps: r#"0 { services $N 1 'command: [sleep, "9999"], networks: [n%n]'; echo networks:; each $N 'echo "  n$n: {}"'; } >app.yml
1 skep stack deploy -c app.yml app
3 skep network ls
3 engine /networks
3= skep network inspect app_n1
3= skep service update -q --force app_s1
3= skep run --rm $BOX true
1 skep network doctor
1 skep stack rm app"#,
    },
    Group {
        name: "volumes",
        usual: 100,
        unit: "volumes",
        steps: r#"1 engine "/volumes/create?[1-$N]" -d '{}'
1 each $N 'skep volume create v$n'
0 skep volume create rows
3 skep volume ls
3 skep volume ls --cluster
3 engine /volumes
3 dashboard volumes
3 skep system df -v
3= skep volume inspect rows
3= skep run --rm -v rows:/rows $BOX true
1 skep volume prune --all --force"#,
    },
    Group {
        name: "routes",
        usual: 3,
        unit: "services with ten routes",
        steps: r#"0 services $N 1 "command: [httpd, -f], x-skep: {routes: [$(seq -s, -f '"https://h%g.s%%n.test,port=80"' 10)]}" >app.yml
1 skep stack deploy -c app.yml app # new
3 skep stack deploy -c app.yml app # unchanged
3 skep route ls
3 dashboard routes
3 metrics
3= skep service update -q --force app_s1
1 skep stack rm app"#,
    },
    Group {
        name: "jobs",
        usual: 30,
        unit: "scheduled jobs",
        steps: r#"0 { services $N 1 'command: [echo], x-skep: {schedule: "0 3 29 2 *"}' | sed 's/deploy: .*ms}}/deploy: {mode: replicated-job}/'; wide; } >app.yml
1 skep stack deploy -c app.yml app
3 skep job ls
3 dashboard jobs
3= skep job run app_s1
3= skep job history app_s1
1 skep stack rm app"#,
    },
    Group {
        name: "events",
        usual: 500,
        unit: "changes",
        steps: r#"1 engine "/volumes/create?[1-$N]" -d '{"Name": "rows"}'
3 skep events --since 1h --until 0s
3 dashboard events
3 skep audit --tail all
3= skep audit --tail 1"#,
    },
    Group {
        name: "logs",
        usual: 100_000,
        unit: "lines of one log",
        steps: r#"0 start web --log-driver json-file $BOX sh -c "yes GET /a/path/of/usual/length HTTP/1.1 200 | head -$N; sleep 3; echo last; exec sleep 9999"
0 until skep service logs --tail 1 web | grep -q last; do sleep 0.2; done
3 skep service logs web
3 skep service logs --timestamps web
3 engine '/services/web/logs?stdout=1'
3= skep service logs --tail 100 web
3= skep service logs --since 1s web
3= dashboard services/web/logs"#,
    },
    Group {
        name: "history",
        usual: 30,
        unit: "ended tasks with a log",
        steps: r#"1 skep service create -q --name batch --mode replicated-job --replicas $N --max-concurrent 4 $BOX seq 100
3 skep service logs batch
3 skep service logs --tail 1 batch
3 skep service ps batch
3 dashboard services/batch
1 skep service rm batch"#,
    },
    Group {
        name: "containers",
        usual: 20,
        unit: "stopped containers",
        steps: r#"1 each $N 'skep run --name c$n $BOX true'
3 skep ps -a --size
3 engine '/containers/json?all=true'
3= skep inspect c1
3= skep run --rm $BOX true
1 skep container prune --force"#,
    },
    Group {
        name: "streams",
        usual: 20,
        unit: "MB",
        steps: r#"0 head -c ${N}000000 /dev/urandom >data; start web --constraint node.role==worker $BOX sleep 9999; skep run -d --name box $BOX sleep 9999
3 skep task exec -i web wc -c <data
3 skep task exec web head -c ${N}000000 /dev/zero
3 docker exec -i box wc -c <data
3 skep service run web head -c ${N}000000 /dev/zero
3 skep run --rm $BOX head -c ${N}000000 /dev/zero
3 skep task cp data web:/tmp/
3 docker cp data box:/tmp/"#,
    },
    Group {
        name: "files",
        usual: 2000,
        unit: "files of 1 kB",
        steps: r#"0 tree files; start web --constraint node.role==worker $BOX sleep 9999; skep run -d --name box $BOX sleep 9999
1 skep task cp files web:/tmp/
1 skep task cp web:/tmp/files from-task
1 docker cp files box:/tmp/
1 skep diff box
1 skep export -o export.tar box
1 skep commit box localhost/made:1
1 skep image save -o saved.tar localhost/made:1
1 skep image import export.tar localhost/large:1
3= skep run --rm localhost/large:1 true"#,
    },
    Group {
        name: "images",
        usual: 20,
        unit: "images",
        steps: r#"1 each $N 'echo $n >file; tar cf layer.tar file; skep image import layer.tar localhost/i$n:1'
3 skep image ls
3 engine /images/json
3 engine /system/df
3= skep image inspect localhost/i1:1
3= skep image tag localhost/i1:1 localhost/other:1
1 skep image prune --all --force"#,
    },
    Group {
        name: "builds",
        usual: 2000,
        unit: "files in the context",
        steps: r#"0 tree context/source; printf "FROM $BOX\nCOPY source /source\nRUN touch /made\n" >context/Dockerfile; printf "FROM $BOX\nCOPY Dockerfile /\n" >context/small
1 skep build -q context # cold
3 skep build -q context # cached
1 echo changed >context/source/aaaaa; skep build -q context
3= skep build -q -f context/small context"#,
    },
    Group {
        name: "moves",
        usual: 2000,
        unit: "files in a volume",
        steps: r#"0 tree files; start db --mount source=rows,target=/rows --constraint node.role==manager $BOX sleep 9999; skep task cp files db:/rows/
1 skep volume backup rows -o rows.backup
1 skep volume restore copy rows.backup
0 skep service update -q --constraint-rm node.role==manager db
1 skep volume move rows --to node-2"#,
    },
    Group {
        name: "standby",
        usual: 2000,
        unit: "files in a volume",
        steps: r#"0 tree files; start db --mount source=rows,target=/rows --constraint node.role==manager $BOX sleep 9999; skep task cp files db:/rows/
0 skep service update -q --constraint-rm node.role==manager db
1 skep service update -q --standby 1h db; until skep volume ls --cluster --format json | grep -q '"Captured": *"2'; do sleep 0.5; done
1 skep drill restore db --standby -- true
1 skep volume move rows --to node-2 # to its standby copy"#,
    },
    Group {
        name: "backups",
        usual: 2000,
        unit: "files in a volume",
        steps: r#"0 echo sesame | skep secret create key -; skep backup config --repository $PWD/repository --password-secret key --limit-io 100g
0 for name in db staging; do start $name --mount source=$name,target=/rows --constraint node.role==manager $BOX sleep 9999; done
0 tree files; skep task cp files db:/rows/
1 skep backup now db # first
3 skep backup now db # unchanged
3= skep backup ls
1 skep backup check --all
1 skep drill restore db -- true
1 skep backup restore db
1 skep backup restore staging --from db -- true"#,
    },
    Group {
        name: "promotions",
        usual: 5,
        unit: "running services",
        steps: r#"0 services $N 1 'command: [sleep, "9999"]' >app.yml; skep stack deploy -c app.yml staging
1 skep stack deploy --images-from staging -c app.yml prod # new
3 skep stack deploy --images-from staging -c app.yml prod # unchanged"#,
    },
    Group {
        name: "port-forward",
        usual: 20,
        unit: "MB, or tens of connections",
        steps: r#"0 start web --constraint node.role==worker $BOX sh -c "cd /tmp; head -c ${N}000000 /dev/zero >large; echo >small; exec httpd -f"
0 (exec $SKEP service port-forward web 8099:80) >forward.log 2>&1 </dev/null & until forwarded small; do sleep 0.2; done
3 forwarded large
3 forwarded "small?[1-${N}0]""#,
    },
];
