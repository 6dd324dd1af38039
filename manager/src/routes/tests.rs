//! Tests of certificates whose attempts fail, with the leader's real decisions.

use skep_proto::file::Content;
use skep_proto::time::{ClusterTime, WallTime};

use super::certificates::{Order, wanted};
use super::{Settings, served};
use crate::problems::tests::world::{World, spec};
use crate::state::{Change, Issued};

const DAY_MS: u64 = 24 * 3_600_000;

/// No proxy serves, so only the test starts attempts.
fn with_site() -> (World, Order) {
    let mut world = World::new();
    let settings = Settings::default().with(&[("acme".into(), "on".into())].into());
    world.change(world.state.put_route_settings(settings.unwrap()));
    let mut site = spec("shop", "works");
    site.labels.insert(
        "skep.route".into(),
        "https://shop.test,port=80,tls=acme".into(),
    );
    world.create(site);
    world.run(5);
    let order = wanted(&world.state, &served(&world.state)).remove("shop.test");
    (world, order.unwrap())
}

fn renew(world: &mut World, order: &Order) {
    world.change(order.force(&world.state, world.facts.now).unwrap());
    world.change(
        order
            .start(&world.state, (world.facts.now, world.facts.wall))
            .unwrap(),
    );
    world.tick();
}

fn success(world: &World, order: &Order) -> Change {
    let now = world.facts.wall;
    let end = WallTime::from_unix_millis(now.unix_millis() + 90 * DAY_MS);
    order.succeed(
        &world.state,
        Issued::new(Content::new(vec![1]), now, end),
        now,
    )
}

#[test]
fn the_problem_of_a_certificate_lasts_until_that_is_issued() {
    for name in ["certificate-missing", "certificate-expiry"] {
        let (mut world, order) = with_site();
        if name == "certificate-expiry" {
            world.change(success(&world, &order));
        }
        renew(&mut world, &order);
        assert_eq!(*world.problems, []);
        world.change(order.fail(&world.state, "no route to the CA", ClusterTime::ZERO));

        world.elect();
        renew(&mut world, &order);
        assert_eq!(world.names(), [name]);
        assert!(world.problems[0].cause.ends_with("no route to the CA"));
        world.change(success(&world, &order));
        world.tick();
        assert_eq!(*world.problems, []);
    }
}

#[test]
fn a_first_order_that_hangs_is_a_problem() {
    let (mut world, order) = with_site();
    renew(&mut world, &order);
    world.run(140);
    assert_eq!(world.names(), ["certificate-missing"]);
}

#[test]
fn only_orders_that_reached_the_ca_count_against_its_limits() {
    let (mut world, order) = with_site();
    for _ in 0..5 {
        renew(&mut world, &order);
        world.change(order.fail_before_order(&world.state, "unreachable", ClusterTime::ZERO));
        renew(&mut world, &order);
        world.change(order.fail(&world.state, "refused", ClusterTime::ZERO));
    }
    assert!(
        order
            .force(&world.state, world.facts.now)
            .unwrap_err()
            .contains("rate limits")
    );
}

#[test]
fn hosts_share_their_wildcard_once_it_is_issued() {
    let (mut world, own) = with_site();
    world.change(success(&world, &own));
    let texts = [
        ("dns-provider", "exec"),
        ("dns-domain", "test"),
        ("wildcard", "*.test"),
    ];
    let texts = texts.map(|(name, text)| (name.to_owned(), text.to_owned()));
    let settings = Settings::clone(world.state.route_settings()).with(&texts.into());
    world.change(world.state.put_route_settings(settings.unwrap()));
    let mut preview = spec("preview", "works");
    let routes = "https://new.test,port=80,tls=acme;https://a.b.test,port=80,tls=acme;https://lan.test,port=80";
    preview.labels.insert("skep.route".into(), routes.into());
    world.create(preview);

    let names =
        |world: &World| Vec::from_iter(wanted(&world.state, &served(&world.state)).into_keys());
    assert_eq!(
        names(&world),
        ["*.test", "a.b.test", "lan.test", "shop.test"]
    );
    world.facts.wall = WallTime::from_unix_millis(world.facts.wall.unix_millis() + 59 * DAY_MS);
    let wildcard = wanted(&world.state, &served(&world.state)).remove("*.test");
    world.change(success(&world, &wildcard.unwrap()));
    assert_eq!(names(&world), ["*.test", "a.b.test", "lan.test"]);

    // Its own certificate serves until it is due.
    world.elect();
    world.run(1);
    assert!(world.state.certificate("shop.test").is_some());
    world.facts.wall = WallTime::from_unix_millis(world.facts.wall.unix_millis() + 2 * DAY_MS);
    world.run(1);
    assert!(world.state.certificate("shop.test").is_none());
    assert!(
        world
            .problems
            .iter()
            .all(|problem| problem.key.object != "shop.test")
    );
}
