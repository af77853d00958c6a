"""An application whose instances, PostgreSQL and S3 run on separate hosts, which a test can break.

In reading order:

- ``hosts``     the lab itself: its servers, their faults, and their repair
- ``pages``     the application, and the signed-in pages that keep using it
- ``ledger``    finds lost and doubled writes

For an experiment, write a test in ``tests/integration``, or call it from a script. In this one, an
instance loses only its route to PostgreSQL::

    from tests.support.lab.hosts import POSTGRES, running_lab

    def test_a_lost_route(tmp_path):
        with running_lab(tmp_path) as lab:
            lab.start_pages()
            lab.network.part(lab.host_of("secondary"), POSTGRES)
            print(lab.measure_recovery())
            lab.repair()
            lab.stop_pages()
            lab.check_writes()
"""
