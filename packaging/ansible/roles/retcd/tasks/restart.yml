---
- name: Restart the member
  become: "{{ __retcd_host.become }}"
  when: __retcd_host.is_running
  block:
    - name: Check that the cluster can spare this member
      retcd.cluster.member:
        state: spare
        name: "{{ __retcd_host.name }}"
        certificates: "{{ __retcd_host.certificates }}"
        endpoints: "{{ __retcd_plan.endpoints }}"

    - name: Restart it, and wait until it serves
      retcd.cluster.member:
        state: serving
        replaces_pid: "{{ __retcd_host.pid }}"
        timeout: "{{ __retcd_host.timeout }}"
